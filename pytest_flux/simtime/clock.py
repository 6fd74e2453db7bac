"""Control the time of an instance that was started with ``clock="manual"`` or ``"auto"``."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any

from pytest_flux.client.timeouts import to_seconds
from pytest_flux.protocol.errors import FluxError
from pytest_flux.simtime.pace import Pace, describe
from pytest_flux.system import waiting
from pytest_flux.system.activity import RESTING, Activity
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux, Rpc

_SHORT = 1.0
"""Seconds within which a healthy instance answers a request about its clock."""

Delay = float | str | timedelta
"""A delay: seconds, a Flux Standard Duration such as "8h" (RFC 23), or a timedelta."""


on_time: list[Callable[[float], None]] = []
"""Callbacks that receive the time whenever an instance reports it to this process."""


class ClockError(Exception):
    """The clock cannot be moved as far as requested."""


class InstanceClock:
    """The virtual clock of an instance. It stands still until you move it (``manual``) or jumps by itself (``auto``).

    Methods that move time return once everything that became due has happened, on all ranks and with all its
    consequences, so the test does not have to wait afterwards.
    """

    def __init__(self, connect: Callable[[], Flux], timeout: float) -> None:
        self._connect = connect
        self._timeout = timeout
        self._seen: datetime | None = None

    def __repr__(self) -> str:
        # Do not ask the instance for its time: debuggers and pytest call this method, even if the instance is dead.
        return f"<InstanceClock, last seen at {self._seen}>" if self._seen else "<InstanceClock>"

    @property
    def mode(self) -> str:
        """The mode of the clock, ``manual`` or ``auto``. Assign to it to change the mode."""
        return str(self._ask("now")["mode"])

    @mode.setter
    def mode(self, mode: str) -> None:
        self._ask("mode", {"mode": mode})

    def now(self) -> datetime:
        """The time of the instance, in UTC. ``now().timestamp()`` is the time that its event logs show.

        Python's dates end with the year 9999. For later times, this and all other methods return ``datetime.max``, in
        UTC.
        """
        return self._see(self._ask("now"))

    def advance(self, delay: Delay) -> datetime:
        """Move the clock forward by seconds, a duration such as ``"8h"`` or a timedelta, and return the new time."""
        return self._see(self._ask("advance", {"seconds": seconds_of(delay)}))

    def advance_to(self, moment: datetime) -> datetime:
        """Move the clock to ``moment``, which must have a time zone. Raises ClockError if it is in the past."""
        return self._see(self._ask("advance", {"to": _timestamp(moment)}))

    def next_event(self) -> datetime | None:
        """Return the time of the instance's next timer, ignoring heartbeats, or None if there is none.

        If it is due after the year 9999, where Python's dates end, this is ``datetime.max``, in UTC.
        """
        due = self._ask("next")["next"]
        return None if due is None else _moment(due)

    def run_until(self, predicate: Callable[[], object], limit: Delay | None = None) -> datetime:
        """Move time from event to event until ``predicate()`` is true, and return the time.

        Time does not jump over processes of jobs that are computing, or waiting for something other than the clock.

        Raises ClockError if ``predicate()`` is still false when nothing more is due, when ``limit`` has passed, or
        when such processes have kept time from jumping for the instance's timeout.
        """
        seconds = math.inf if limit is None else seconds_of(limit)
        pace, state = Pace(), self._ask("look")
        last = state["now"] + seconds
        while not predicate():
            activity, due = Activity(**state["activity"]), math.inf if state["next"] is None else state["next"]
            goal, reason = state["now"], ""
            if activity.state != RESTING:
                pace.note(activity)
                goal += pace.take(min(due, last) - goal)
                if goal >= last and pace.is_flowing:
                    reason = f"that takes longer than {limit}"
                elif pace.duration > self._timeout:
                    reason = f"{describe(activity)} after {self._timeout:g} s; clock.advance() moves time regardless"
                with waiting.real_time:
                    time.sleep(pace.pause)
            elif due < math.inf and due <= last:
                pace.reset()
                goal = due
            else:
                reason = "nothing more is due" if due == math.inf else f"that takes longer than {limit}"
            if reason and not predicate():  # In the mode "auto", time may have jumped since the last check.
                raise ClockError(f"run_until: the condition is not met at {self._see(state)}: {reason}")
            state = self._ask("look", {"to": goal})
        return self.now()

    @contextmanager
    def follow(self, *, stretch: bool = False) -> Iterator[None]:
        """Let the code in a ``with`` block use the time of the instance.

        ``time``, ``datetime``, ``sleep`` and the waits of `threading`, `queue`, `asyncio`, `subprocess` and `zmq` use
        that time, in this thread and in the threads that it starts. Time jumps when these threads, and the processes
        that the test or the instance has started, are all waiting on the clock. So a tool that polls its jobs once a
        minute needs no real time.

        With ``stretch``, waits shorter than a second grow while nothing happens. That speeds up tools that poll many
        times a second, but makes their sleeps inexact.
        """
        from pytest_flux.client.control_connection import connect
        from pytest_flux.simtime.patches import follow, follows

        uri = self._connect().uri
        if follows(uri):
            yield
            return
        with connect(uri) as flux:
            with waiting.real_time:
                now = flux.rpc("clock.drive", nodeid=0, streaming=True).get(self._timeout)["now"]
            with follow(flux, round(now * 1e6), stretch=stretch) as follower:
                on_time.append(follower.see)
                try:
                    yield
                finally:
                    on_time.remove(follower.see)

    def _see(self, answer: dict[str, Any]) -> datetime:
        self._seen = _moment(answer["now"])
        for see in on_time:
            see(answer["now"])
        return self._seen

    def _ask(self, method: str, payload: dict[str, Any] | None = None) -> dict[str, Any]:
        flux = self._connect()
        rpc = flux.rpc(f"clock.{method}", payload or {}, nodeid=0)
        try:
            return rpc.get(self._timeout)
        except FluxError as error:
            raise ClockError(error.text or str(error)) from None
        except TimeoutError:
            _withdraw(rpc)
            raise TimeoutError(f"clock.{method}: {self._describe_wait(flux)}") from None
        except KeyboardInterrupt:
            _withdraw(rpc)
            raise

    def _describe_wait(self, flux: Flux) -> str:
        """Describe why time has not moved."""
        text = f"the instance did not become idle within {self._timeout:g} s"
        try:
            state = flux.rpc("clock.now", nodeid=0).get(_SHORT)
        except TimeoutError:
            return f"{text}: rank 0 does not respond"
        if state["waiting"]:
            ranks = ", ".join(map(str, state["waiting"]))
            text += f": rank {ranks} or one of its descendants is busy or does not respond"
        elif state["nested"]:
            text += ": a nested instance does not respond or is busy"
        elif state["unsettled"]:
            text += ": a job is being started or killed"
        else:
            text += ": too many events were due"
        return f"{text}; the clock has reached {self._see(state)}"


def seconds_of(delay: Delay) -> float:
    """Convert a delay to seconds. Raises ValueError if it is negative, infinite or malformed."""
    problem = f"invalid duration {delay!r}: expected seconds, a string such as '8h', or a timedelta"
    if not isinstance(delay, (int, float, str, timedelta)):
        raise TypeError(problem)
    try:
        seconds = float(to_seconds(delay))
    except ValueError:
        raise ValueError(problem) from None
    if not 0 <= seconds < math.inf:
        raise ValueError(f"invalid duration {delay!r}: expected a finite number of seconds >= 0")
    return seconds


def _withdraw(rpc: Rpc) -> None:
    """Cancel a request to move time. Otherwise the instance could still move time after the caller has given up."""
    rpc.cancel()
    rpc.abandon()


def _moment(timestamp: float) -> datetime:
    try:
        return datetime.fromtimestamp(timestamp, timezone.utc)
    except (OverflowError, ValueError):
        return datetime.max.replace(tzinfo=timezone.utc)


def _timestamp(moment: datetime) -> float:
    if not isinstance(moment, datetime):
        raise TypeError(f"expected a datetime with a time zone, got {moment!r}")
    if moment.tzinfo is None:
        raise ValueError(f"expected a datetime with a time zone, got {moment}; pass tzinfo=timezone.utc")
    return moment.timestamp()
