"""Move the clock from event to event (:meth:`InstanceClock.run_until`).

Each stepper has a method ``step`` that moves time a little, and returns the reason if it cannot go on.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.simtime import activity, real_sleep
from pytest_flux.simtime.activity import RESTING, WAITING, Activity
from pytest_flux.simtime.errors import NothingDue
from pytest_flux.simtime.pace import NOTICE_AFTER, Pace, describe, suggest_remedy
from pytest_flux.system import process_table, waiting
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.simtime.driver import Driver
    from pytest_flux.simtime.mover import Mover
    from pytest_flux.simtime.turns import Turns
    from pytest_flux.simtime.wait import FollowedThread

NOTHING_DUE, TOO_LATE = "nothing more is due", "the limit has passed"


class InstanceStepper:
    """Moves the clock with ``look``, which sends ``clock.look``, by at most ``seconds`` in all."""

    def __init__(
        self,
        look: Callable[[dict[str, Any]], dict[str, Any]],
        seconds: float,
        timeout: float,
        turns: Turns | None = None,
    ) -> None:
        self._turns = turns
        self._look = look
        self._timeout = timeout
        self._pace = Pace()
        self._state = look({})
        # Compare whole microseconds, so that an event at exactly the limit is not lost to rounding.
        self._last = round(self._state["now"] + seconds, 6)
        # The processes that sleep in real time: their CPU time, and when they would wake if the clock never jumped.
        self._sleepers: dict[int, tuple[object, float]] = {}
        self._passive: list[int] = []
        self._has_explained = False
        self._idle: Activity | None = None

    @property
    def holdup(self) -> str:
        """Why the clock is running in real time, and the remedy; empty if it is not."""
        if not self._pace.is_flowing:
            return ""
        if self._idle is None:
            return f"{describe(Activity(**self._state['activity']))}; clock.advance() moves time regardless"
        return f"{describe(self._idle)}; {suggest_remedy(self._idle, has_members=False)}"

    def step(self) -> str:
        """Move to the next event, or as far as the processes allow."""
        if self._take_turn():
            return ""
        state, pace = self._state, self._pace
        found, due = Activity(**state["activity"]), math.inf if state["next"] is None else state["next"]
        if self._turns is not None:
            due = min(due, max(self._turns.next_deadline(), state["now"]))
        goal, reason = state["now"], ""
        if found.state != RESTING or self._wakes_before(due):
            if found.state == WAITING:
                self._idle = found
                self._note_sleeper(found.pid)
            pace.note(found)
            goal += pace.take(min(due, self._last) - goal)
            if goal >= self._last and pace.is_flowing:
                reason = TOO_LATE
            elif pace.duration > self._timeout:
                reason = f"the clock has run in real time for {self._timeout:g} s because {self.holdup}"
            elif pace.duration > NOTICE_AFTER and pace.is_flowing and not self._has_explained:
                self._has_explained = True
                print(f"pytest-flux: the clock runs in real time because {self.holdup}", file=sys.stderr)
            with waiting.real_time:
                time.sleep(pace.pause)
        elif due < math.inf and due <= self._last:
            pace.reset()
            goal, self._idle = due, None
        else:
            reason = NOTHING_DUE if due == math.inf else TOO_LATE
        self._sleepers = {pid: each for pid, each in self._sleepers.items() if each[0] == _fingerprint(pid)}
        passive = [pid for pid, (_, end) in self._sleepers.items() if end > due]
        self._state = self._look({"to": goal, "passive": passive})
        self._passive = passive
        return reason

    def _take_turn(self) -> bool:
        """Let the test's threads and programs act before a jump, or if one is due. Return whether that was a step."""
        turns, is_resting = self._turns, self._state["activity"]["state"] == RESTING
        if turns is None or not turns.are_needed or not (is_resting or turns.next_deadline() <= self._state["now"]):
            return False
        has_moved = turns.take(self._last)
        self._state = self._look({"passive": self._passive})
        if has_moved and is_resting:
            self._pace.reset()
        return has_moved

    def _wakes_before(self, due: float) -> bool:
        """Whether a process that the last look took for resting would wake before the next event."""
        return any(self._sleepers[pid][1] <= due for pid in self._passive)

    def _note_sleeper(self, pid: int) -> None:
        """Time may jump over a process that sleeps in real time, as long as it would still be asleep afterwards."""
        before = _fingerprint(pid)
        if pid not in self._sleepers and (left := real_sleep.seconds_left(pid)) is not None:
            # The kernel may only show the length of the sleep, so assume that it began with the process.
            self._sleepers[pid] = before, self._state["now"] + left - _age_of(pid)


def _fingerprint(pid: int) -> object:
    """A value that changes when a process runs."""
    return activity.read_thread(pid, pid)


def _age_of(pid: int) -> float:
    return max(time.time() - (process_table.start_time(pid) or 0.0), 0.0)


class FollowingStepper:
    """Lets the driver move the clock, because other processes follow it and have deadlines of their own."""

    def __init__(self, driver: Driver, mover: Mover, thread: FollowedThread, seconds: float, timeout: float) -> None:
        self._driver = driver
        self._mover = mover
        self._thread = thread
        self._timeout = timeout
        self._last = driver.after(seconds)

    @property
    def holdup(self) -> str:
        """Why the clock is running in real time; empty if it is not."""
        return describe(self._mover.slowest) if self._mover.pace.is_flowing else ""

    @property
    def is_held(self) -> bool:
        """Whether the clock has been running in real time for longer than it takes a large program to start."""
        return self._mover.pace.is_flowing and (self._mover.pace.idle > 1 or self._mover.pace.duration > 20)

    @property
    def seconds_left(self) -> float:
        """The seconds until the limit."""
        return max(self._last - self._driver.now, 0) / 1e6

    def step(self) -> str:
        """Wait until time has moved."""
        try:
            self._mover.step(self._thread, self._last)
        except NothingDue:
            return NOTHING_DUE
        if self._driver.is_over:
            return "the follow() block has ended"
        if self._mover.pace.duration > self._timeout:
            return f"the clock has run in real time for {self._timeout:g} s because {self.holdup}"
        return TOO_LATE if self._driver.now >= self._last else ""
