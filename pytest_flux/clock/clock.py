"""Control the time of an instance that was started with ``clock="manual"`` or ``"auto"``."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.client.timeouts import suggest_duration, to_seconds
from pytest_flux.clock import thresholds
from pytest_flux.clock.conditions import is_true
from pytest_flux.clock.driving.lost_time import LostTime
from pytest_flux.clock.driving.stepping import TOO_LATE, Stepper
from pytest_flux.clock.errors import ClockError, MovingClock, clock_error
from pytest_flux.clock.holds import Hold
from pytest_flux.clock.patching.debuggers import despite_pauses
from pytest_flux.environment import following
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import _thread, os, time

if TYPE_CHECKING:
    from datetime import datetime, timedelta, timezone

    from pytest_flux.client import Flux, Rpc
    from pytest_flux.clock.driving.driver import Driver
    from pytest_flux.clock.driving.mover import Mover
    from pytest_flux.protocol.literals import ClockMode
else:
    # A test may import this module while it has mocked `datetime.datetime`. Not every Python has the C module.
    try:
        from _datetime import datetime, timedelta, timezone
    except ImportError:
        from datetime import datetime, timedelta, timezone

__all__ = ["ClockError", "Delay", "InstanceClock", "cause_of_delay", "follow_waits", "seconds_of"]

_ONLY_EVENTS = " (the condition is checked at each event; to wait for a time, use advance())"

_DAY = 86400

Delay = float | str | timedelta
"""A delay: seconds, a Flux Standard Duration such as "8h" (RFC 23), or a timedelta."""


class InstanceClock:
    """The virtual clock of an instance. It stands still until you move it (``manual``) or jumps by itself (``auto``).

    Methods that move time return once everything that became due has happened, on all ranks and with all its
    consequences, so the test does not have to wait afterwards. However, after ``run_until()`` or ``wait_all()``, a
    job's script that just woke up may still be running its next commands. ``advance(0)`` waits for those.

    Calls such as ``job.wait()`` and ``run()`` move a manual clock only inside ``follow()``. Elsewhere, if they wait
    for a later virtual time, they raise ClockError after the instance's timeout, unless the call has its own
    ``timeout``.

    Nested instances share the clock, but only the outermost instance can move it.
    """

    def __init__(self, connect: Callable[[], Flux], timeout: float) -> None:
        self._connect = connect
        self._timeout = timeout
        self._seen: datetime | None = None
        self._stepper: Stepper | None = None

    def __repr__(self) -> str:
        # Do not ask the instance for its time: debuggers and pytest call this method, even if the instance is dead.
        return f"<InstanceClock, last seen at {self._seen}>" if self._seen else "<InstanceClock>"

    @property
    def mode(self) -> ClockMode:
        """The mode of the clock, ``manual`` or ``auto``. Assign to it to change the mode."""
        mode: ClockMode = self._ask("now")["mode"]
        return mode

    @mode.setter
    def mode(self, mode: ClockMode) -> None:
        self._ask("mode", {"mode": mode})

    @property
    def holds(self) -> list[Hold]:
        """The current reasons why time cannot jump. Each entry has an ``owner``, a ``reason`` and a ``remedy``."""
        with waiting.real_time:
            holds = [Hold(*each) for each in self._ask("holds")["holds"]]
        return [each for each in holds if each.thread != _thread.get_native_id()]

    def now(self) -> datetime:
        """The time of the instance, in UTC. ``now().timestamp()`` is the time that its event logs show.

        Python's dates end with the year 9999. For later times, this and all other methods return ``datetime.max``, in
        UTC.
        """
        return self._see(self._ask("now"))

    def advance(self, delay: Delay) -> datetime:
        """Move the clock forward by seconds, a duration such as ``"8h"`` or a timedelta, and return the new time.

        Each of the :attr:`holds` gets up to two seconds. If it lasts longer, time jumps over it, which is reported.

        Raises TimeoutError if a broker does not become idle, or the function of a stand-in does not return. Resume a
        suspended broker with ``cont()`` first, and model run time with ``takes=``.
        """
        seconds = seconds_of(delay)
        if (mover := self._mover()) is not None:
            seconds = Stepper(self._look, mover, seconds, self._timeout).advance()
        return self._see(self._ask("advance", {"seconds": seconds}))

    def advance_to(self, moment: datetime) -> datetime:
        """Move the clock to ``moment``, which must have a time zone. Raises ClockError if it is in the past."""
        goal, driver = _timestamp(moment), self._driver()
        if driver is not None and goal * 1e6 > driver.now:
            return self.advance(round(goal - driver.now / 1e6, 6))
        return self._see(self._ask("advance", {"to": goal}))

    def next_event(self) -> datetime | None:
        """Return the time of the instance's next timer, ignoring heartbeats, or None if there is none.

        If it is due after the year 9999, where Python's dates end, this is ``datetime.max``, in UTC.
        """
        due = self._ask("next")["next"]
        return None if due is None else _moment(due)

    def run_until(self, predicate: Callable[[], object], limit: Delay | None = None) -> datetime:
        """Move time from event to event until ``predicate()`` is true, and return the time.

        Time does not jump over processes of jobs that are computing, or waiting for something other than the clock.
        ``predicate`` may be called more than once at the same virtual time.

        Raises ClockError if ``predicate()`` is still false when nothing more is due, when ``limit`` has passed, or
        when such processes have kept time from jumping for the instance's timeout.
        """
        with self._stepping():
            return self._run_until(predicate, limit, only_reads=False)

    @contextmanager
    def _stepping(self) -> Iterator[None]:
        """Afterwards, tell the instance that no step follows, so that short sleeps end in real time again."""
        before = self._stepper
        try:
            yield
        finally:
            # Do not wait for an answer: the instance may have hung or exited.
            with suppress(OSError, RuntimeError, PytestFluxError):
                if self._stepper is not before and self._driver() is None:
                    self._connect().post("clock.rest", {}, nodeid=0)

    def _run_until(self, predicate: Callable[[], object], limit: Delay | None, *, only_reads: bool) -> datetime:
        """A predicate that ``only_reads`` cannot have changed the next event, which saves a look in each step."""
        seconds = math.inf if limit is None else seconds_of(limit)
        self._stepper = stepper = Stepper(self._look, self._mover(), seconds, self._timeout)
        while not is_true(predicate(), "run_until()"):
            if not only_reads:
                stepper.note_check()
            reason = stepper.step()
            # In the mode "auto", time may have jumped since the last check.
            if reason and not is_true(predicate(), "run_until()"):
                reason = f"that takes longer than {limit}{_ONLY_EVENTS}" if reason == TOO_LATE else reason
                if stepper.cause and "because" not in reason:
                    reason += f"; the clock runs in real time because {stepper.cause}"
                error = ClockError(f"run_until: the condition is not met at {self.now()}: {reason}")
                error._reason = reason
                with MovingClock():
                    raise error
        return self.now()

    @contextmanager
    def follow(self, *, stretch: bool | Delay = False, processes: bool = False) -> Iterator[None]:
        """Let the code in a ``with`` block use the time of the instance.

        ``time``, ``datetime``, ``sleep`` and the waits of `threading`, `queue`, `asyncio`, `subprocess` and `zmq` use
        that time, in this thread and in the threads that it starts. Time jumps when these threads, and the processes
        that the test or the instance has started, are all waiting on the clock. So a tool that polls its jobs once a
        minute needs no real time. Threads that started before the block see virtual time, but sleep in real time.

        With ``processes``, every Python process that starts during the block follows the clock in the same way:
        subprocesses, daemons, and the tasks of jobs. Only one such block can be open at a time. Its end does not stop
        these processes: they return to real time, and ignore later blocks. Wait for jobs that run Python inside the
        block, or cancel them, because the clock cannot move again until they have finished.

        With a duration such as ``stretch="5s"``, repeated waits of up to that length grow while nothing happens, in
        Python and in shell loops. That speeds up tools that poll, but can hide that a tool gives up after a number of
        polls, so pytest reports it. The duration can also be a number of seconds or a timedelta, of at most a day.
        ``stretch=True`` lengthens only Python's waits of less than a second. ``stretch=1`` means the same, so write
        ``"1s"`` for one second.

        A wait raises NothingDue if it could never finish, because no process is busy and no deadline is pending. It
        raises ClockError if a wait in real time keeps the clock from jumping for the instance's ``timeout``. That
        error is delivered with SIGURG, so do not install a handler for this signal.

        The block replaces the clocks of the whole process, so only one thread can open it at a time, and tests in
        other threads see its dates. To run tests in parallel, use pytest-xdist, whose workers are processes.
        """
        from pytest_flux.clock.driving.patches import follow_dates

        with follow_dates(), follow_waits(self._connect().uri, self._timeout, stretch=stretch, processes=processes):
            yield

    def _driver(self) -> Driver | None:
        """The driver of this clock, if this process follows it."""
        patches = sys.modules.get("pytest_flux.clock.driving.patches")
        return None if patches is None or patches.driver_of() is None else patches.driver_of(self._connect().uri)

    def _mover(self) -> Mover | None:
        """The mover of this clock, if this thread follows it."""
        if self._driver() is None:
            return None
        from pytest_flux.clock.driving.patches import movers
        from pytest_flux.clock.following.current import current

        return None if current() is None else movers[0]

    def _look(self, payload: dict[str, Any]) -> dict[str, Any]:
        state = self._ask("look", {**payload, "step": True})
        self._see(state)
        return state

    def _see(self, answer: dict[str, Any]) -> datetime:
        self._seen = _moment(answer["now"])
        if (driver := self._driver()) is not None:
            driver.see(answer["now"])
        return self._seen

    def _ask(self, method: str, payload: dict[str, Any] | None = None) -> dict[str, Any]:
        flux = self._connect()
        rpc = flux.rpc(f"clock.{method}", payload or {}, nodeid=0)
        timeout, extended = self._timeout, 0.0
        try:
            while True:
                with suppress(TimeoutError):
                    return despite_pauses(partial(_await_answer, rpc, max(timeout, 0.0)))
                # The timeout does not include grace periods that have run out, or may be about to.
                graced, text = self._describe_wait(flux)
                timeout, extended = graced - extended, graced
                if timeout <= 0 and not rpc.is_ready():
                    problem = f"the instance did not become idle within {self._timeout:g} s"
                    raise TimeoutError(f"clock.{method}: {problem}: {text}")
        except FluxError as error:
            raise clock_error(error) from None
        except (TimeoutError, KeyboardInterrupt):
            _withdraw(rpc)
            raise

    def _describe_wait(self, flux: Flux) -> tuple[float, str]:
        """The seconds that the present request has spent on grace periods, and why time has not moved."""
        try:
            state = flux.rpc("clock.holds", nodeid=0).get(thresholds.EXPLANATION_TIMEOUT)
        except TimeoutError:
            return 0.0, "rank 0 does not respond"
        text = state["text"] or "too many events were due"
        return state["graced"], f"{text}; the clock has reached {self._see(state)}"


@contextmanager
def follow_waits(uri: str, timeout: float, *, stretch: bool | Delay, processes: bool) -> Iterator[None]:
    """Move the clock of the instance at ``uri`` as the waits of this process need it: see ``follow()``."""
    from pytest_flux.client.control_connection import connect
    from pytest_flux.clock.driving.patches import driver_of, follow, invite_processes
    from pytest_flux.clock.following.current import current
    from pytest_flux.clock.patching.c_bindings import WAITING, refusing

    # These values are not durations: programs use them as truth values.
    if not stretch or stretch == 1:
        stretch = bool(stretch)
    limit = _limit_of(stretch)
    with MovingClock(), ExitStack() as stack:
        # Blocks may be nested, for example inside the one of a bad day.
        if driver_of(uri) is None or current() is None:
            with waiting.real_time:
                flux = stack.enter_context(connect(uri))
                now = flux.rpc("clock.drive", nodeid=0, streaming=True).get(timeout)["now"]
            stack.enter_context(refusing(WAITING, "follow a virtual clock", lambda: current() is not None))
            stack.enter_context(follow(flux, round(now * 1e6), timeout))
        driver = driver_of(uri)
        assert driver is not None
        if limit or (stretch is True and driver.stretch_limit):
            # Rank 0 applies the limit to shell loops until this connection closes.
            with waiting.real_time:
                flux = stack.enter_context(connect(uri))
                flux.rpc("clock.stretch", {"seconds": limit}, nodeid=0, streaming=True).get(timeout)
        if limit or stretch is True:
            stack.enter_context(driver.stretching(math.ceil(limit * 1e6)))
        if processes and driver.members is None:
            with waiting.real_time, connect(uri) as flux:
                directory = _find_directory(flux, timeout)
            stack.enter_context(invite_processes(driver, directory, min(timeout, thresholds.DISMISSAL_TIMEOUT)))
        yield


def _limit_of(stretch: bool | Delay) -> float:
    """The seconds of ``stretch=DURATION``; 0 for True and False."""
    if isinstance(stretch, bool):
        return 0.0
    problem = f"invalid stretch {stretch!r}: expected True, False or a duration of at most a day, such as '5s'"
    try:
        seconds = seconds_of(stretch)
    except (TypeError, ValueError) as error:
        raise type(error)(problem) from None
    if seconds > _DAY:
        raise ValueError(problem)
    return seconds


def _find_directory(flux: Flux, timeout: float) -> str:
    rundir = flux.rpc("attr.get", {"name": "rundir"}, nodeid=0).get(timeout)["value"]
    if not os.path.exists(path := f"{rundir}/clock"):
        raise ClockError(f"processes cannot follow the clock because its socket {path} is missing; see `flux dmesg`")
    return following.directory_of(path)


def cause_of_delay(clock: InstanceClock) -> str:
    """Why the last ``run_until()`` of a clock ran in real time when it ended; empty if it did not."""
    return "" if clock._stepper is None else clock._stepper.cause


def seconds_of(delay: Delay) -> float:
    """Convert a delay to seconds. Raises ValueError if it is negative, infinite or malformed."""
    problem = f"invalid duration {delay!r}: expected seconds, a string such as '8h', or a timedelta"
    if not isinstance(delay, (int, float, str, timedelta)):
        raise TypeError(problem)
    try:
        seconds = delay if isinstance(delay, float) else float(to_seconds(delay))
    except ValueError:
        raise ValueError(problem + suggest_duration(delay)) from None
    if not 0 <= seconds < math.inf:
        raise ValueError(f"invalid duration {delay!r}: expected a finite number of seconds >= 0")
    return seconds


def _await_answer(rpc: Rpc, timeout: float) -> dict[str, Any]:
    """As ``rpc.get(timeout)``, but the wait for a CPU does not count."""
    lost, start, left = LostTime(), time.monotonic(), timeout
    while True:
        try:
            return rpc.get(min(left, thresholds.LOAD_POLL))
        except TimeoutError:
            left = timeout - lost.subtract_from(time.monotonic() - start)
            if left <= 0:
                raise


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
