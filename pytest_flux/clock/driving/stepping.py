"""Move the clock from deadline to deadline, for ``run_until()``, ``wait_all()`` and ``advance()``.

Inside ``follow()``, the mover takes the steps, because the instance knows nothing about a watchdog thread that is due
in ten minutes. If there is no such thread or program, asking the instance directly is faster.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.clock import reports, thresholds
from pytest_flux.clock.arbiter import JUMP, RUN, Arbiter, Force, over_all, over_none
from pytest_flux.clock.driving.lost_time import LostTime
from pytest_flux.clock.errors import NothingDue
from pytest_flux.clock.following.wait import MICROSECONDS, Step
from pytest_flux.clock.holds import CHANGED, UNCONFIRMED, Hold
from pytest_flux.clock.inspection.activity import find_passive
from pytest_flux.clock.inspection.descriptions import explain
from pytest_flux.clock.patching.debuggers import is_in_debugger
from pytest_flux.findings import Finding
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.clock.driving.driver import Driver
    from pytest_flux.clock.driving.mover import Mover

NOTHING_DUE, TOO_LATE = "nothing more is due", "the limit has passed"


_SKIPPED = Finding(
    "clock-jumped",
    "the clock jumped over the waits of the test's threads and programs, which had delayed advance(), run_until() "
    "or wait_all() for too long",
    "wait with time.sleep() or job.wait() instead, or raise the timeout",
)


class Stepper:
    """Moves the clock by at most ``seconds`` in all. ``look`` sends ``clock.look``."""

    def __init__(
        self, look: Callable[[dict[str, Any]], dict[str, Any]], mover: Mover | None, seconds: float, timeout: float
    ) -> None:
        self._look = look
        self._mover = mover
        self._timeout = timeout
        self._state = None if mover else look({})
        now = mover.driver.now if mover else round((self._state or {})["now"] * MICROSECONDS)
        self._first = now
        self._last = seconds if seconds == math.inf else now + round(seconds * MICROSECONDS)
        # Whether everything that happens without a jump had happened when the caller last had control.
        self._is_at_rest = self._state is not None and not self._state["holds"]
        self._must_stay = False
        # Whether the condition is the user's, which a mere poll can meet. That of wait_all() needs a job event.
        self._sees_polls = False
        # The holds of resting processes that have run during a check, and have blocked again.
        self._excused: set[tuple[str, int]] = set()
        self._own = self._arbiter = Arbiter()
        self._passive: list[int] = []
        self._steps = 0
        self._lost = LostTime()
        self._budget = timeout * thresholds.SHARE_OF_THREADS

    @property
    def cause(self) -> str:
        """The holds for which the clock runs in real time; empty if it does not."""
        return explain(self._arbiter.holds) if self._arbiter.is_running else ""

    def note_check(self) -> None:
        """Called when the caller has checked its condition, which may have changed the instance.

        If time was held during the check, the condition may become true when the holds end. The next step does not
        jump then, so that the caller can check it again.
        """
        self._must_stay, self._sees_polls = not self._is_at_rest, True
        # A condition that asks a process of a job wakes it each time, which must not hold time forever.
        resting = self._state["inferred"] if self._state and self._is_at_rest else ()
        self._excused = {(CHANGED, pid) for pid in resting}
        self._state = None

    def step(self) -> str:
        """Move to the next deadline, or as far as the holds allow. Return the reason if that is the end."""
        if (mover := self._needed_mover()) is None:
            reason = self._step_directly()
        else:
            # Outside follow(), the test's own threads and programs hold nothing, so here they cannot hold forever.
            reason = self._step_with(mover, over_none if mover.driver.members else lambda hold: not hold.in_job)
        held = self._lost.subtract_from(self._arbiter.duration, (hold.pid for hold in self._arbiter.holds))
        if not reason and held > self._timeout:
            return f"the clock has run in real time for {self._timeout:g} s because {explain(self._arbiter.holds)}"
        return reason

    def advance(self) -> float:
        """Take the steps of ``advance()`` that need the mover. Return the seconds that are left."""
        assert self._mover is not None
        driver = self._mover.driver
        while (mover := self._needed_mover()) is not None and not self._step_with(mover, over_all):
            pass
        return max(self._last - driver.now, 0) / MICROSECONDS

    def _needed_mover(self) -> Mover | None:
        if self._mover is None or (driver := self._mover.driver).is_over:
            return None
        return self._mover if driver.members or len(driver.threads) > 1 or driver.programs.pids() else None

    def _plan_step(self, driver: Driver, force: Force, started: float) -> Step:
        step = Step(self._last, force)
        step.has_condition = force is not over_all
        if driver.members is None:
            step.stops_short = step.has_condition
            # A step that has already moved ends as soon as nothing holds time.
            step.has_moved = self._must_stay
            step.reach = self._thread_reach()
            step.gives_up_at = started + self._budget
        elif not step.has_condition:
            step.gives_up_at = started + max(self._timeout, thresholds.LONGEST_GRACE + thresholds.FORCED_GRACE)
        elif not self._is_at_rest:
            # The condition may become true when the holds end, as when a job takes no virtual time.
            step.has_moved = True
        elif self._sees_polls:
            # Pollers react soon after an event, if at all. So the reach starts at zero, and doubles with each step.
            step.reach = driver.now - max(self._first, driver.shared_event)
            if self._steps <= thresholds.SHORT_STEPS:
                step.thread_reach = self._thread_reach()
        else:
            # Beside an endless job, an endless poller would keep wait_all() from noticing its timeout.
            step.gives_up_at = started + self._timeout
        if step.has_moved:
            step.note_change()
        return step

    def _thread_reach(self) -> int:
        if self._steps <= thresholds.EXACT_STEPS:
            return 0
        return thresholds.STEP_REACH * MICROSECONDS

    def _step_with(self, mover: Mover, force: Force) -> str:
        self._state, self._arbiter = None, mover.arbiter
        self._steps += 1
        driver, started = mover.driver, time.monotonic()
        step = self._plan_step(driver, force, started)
        try:
            mover.step(step)
        except NothingDue:
            return NOTHING_DUE
        self._is_at_rest = not mover.arbiter.is_running
        if self._is_at_rest and step.gives_up_at != math.inf:
            self._budget -= time.monotonic() - started
        if time.monotonic() > step.gives_up_at:
            # A caller without force never jumps over a wait.
            if force is not over_none:
                self._mover = None
                reports.report(_SKIPPED)
        elif driver.now >= self._last or (step.stops_short and not step.has_moved and step.next):
            return NOTHING_DUE if step.next == math.inf and driver.now < self._last else TOO_LATE
        return ""

    def _confirmed_look(self, request: dict[str, Any]) -> dict[str, Any]:
        """Look, and wait out the quiet period where the system does not show the states of processes.

        That period starts again after each look without holds, but a jump needs two such looks in a row: one before
        the caller's check, and one after it.
        """
        state = self._look(request)
        if [Hold(*each).reason for each in state["holds"]] != [UNCONFIRMED]:
            return state
        with waiting.real_time:
            time.sleep(thresholds.QUIET)
        return self._look({"passive": self._passive})

    def _step_directly(self) -> str:
        state, arbiter = self._state or self._confirmed_look({}), self._own
        self._arbiter = arbiter
        now = round(state["now"] * MICROSECONDS)
        holds = [Hold(*each) for each in state["holds"] if tuple(each[:2]) not in self._excused]
        due = math.inf if state["next"] is None else round(state["next"] * MICROSECONDS)
        if holds and is_in_debugger():
            arbiter.skip()
        how, goal = arbiter.move(holds, now, min(due, self._last), due)
        reason = TOO_LATE if how == RUN and goal >= self._last else ""
        if how != JUMP:
            arbiter.explain_delay()
            with waiting.real_time:
                time.sleep(arbiter.pause)
        elif self._must_stay:
            goal = now
        elif due == math.inf or due > self._last:
            goal, reason = now, NOTHING_DUE if due == math.inf else TOO_LATE
        self._passive = find_passive(self._passive, holds, sees_input=False)
        request = {"to": goal / MICROSECONDS, "passive": self._passive, "hurry": arbiter.awaits_only_nested}
        self._state = self._confirmed_look(request)
        # The holds that allow a jump, such as a long sleep in real time, may still be there.
        lasting = state["holds"] if how == JUMP else []
        self._is_at_rest = all(hold in lasting for hold in self._state["holds"])
        return reason
