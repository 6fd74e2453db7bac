"""The rule of virtual time (docs/architecture/time.rst).

Time jumps to the earliest deadline when nothing holds it. While a hold exists, time first *stands still*, so that
starting a process takes no time and two runs have the same event logs. If it stood still forever, a loop that spins
until a deadline would hang the test, so after a grace period it *runs* at real speed. A caller that uses *force*
jumps over the hold instead, which is reported.

The clock's driver calls :meth:`Arbiter.move` after each look at the holds. Times are in microseconds.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence

from pytest_flux.clock import reports, thresholds
from pytest_flux.clock.holds import CHANGED, FIRM, NESTED, WAITING, WORKING, Hold
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.clock.inspection.descriptions import describe, explain
from pytest_flux.clock.inspection.thread_states import read_thread
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import time

JUMP, STAND, RUN = "jump", "stand", "run"


Force = Callable[[Hold], bool]
"""Tells whether a caller jumps over a hold after its grace period."""


def over_none(hold: Hold) -> bool:
    """The force of a caller that waits."""
    return False


def over_all(hold: Hold) -> bool:
    """The force of ``advance()``."""
    return True


class Arbiter:
    """Applies the rule to a series of looks."""

    def __init__(self) -> None:
        self.holds: Sequence[Hold] = ()
        """The holds of the last look."""
        self.graced = 0.0
        """The real seconds of all grace periods that have run out under force."""
        # The holds that have had their grace period, by kind and owner, and the trees that have been reported.
        self._overridden: dict[tuple[object, ...], Hold] = {}
        self._reported: set[int] = set()
        # The processes that sleep in real time: their state, and when they would wake if the clock never jumped.
        self._sleepers: dict[int, tuple[object, float]] = {}
        self._has_explained = False
        self.reset()

    def reset(self) -> None:
        """Start a new grace period, because time has jumped."""
        self.is_running = False
        self.duration = self.waited = 0.0
        """The real seconds for which time has been held, and those of them in which nothing was working."""
        self._last_look: float | None = None
        self._was_waiting = False
        self._credit = 0.0
        # The duration at the first of the latest looks that have found only nested instances.
        self._nested_since = math.inf
        self._first_cpu: dict[tuple[object, ...], float] = {}

    def move(
        self, holds: Sequence[Hold], now: int, deadline: float, event: float, force: Force = over_none
    ) -> tuple[str, float]:
        """Return how time moves towards the earliest ``deadline``, and the time that it reaches.

        ``event`` is the next timer of the instance, which may be later.
        """
        binding = [hold for hold in holds if not self._sleeps_past(hold, now, event)]
        is_forced = all(map(force, binding))
        self.note(holds, is_forced=is_forced)
        if is_forced and all(self._has_had_grace(hold, is_jump=deadline > now) for hold in binding):
            self._override(holds, is_jump=now < deadline < math.inf)
            self.reset()
            return JUMP, deadline
        if not self.is_running:
            return STAND, now
        step = max(min(round(self._credit * 1e6), deadline - now), 0)
        self._credit -= step / 1e6
        return RUN, now + step

    def note(self, holds: Sequence[Hold], *, is_forced: bool = False) -> None:
        """Count the real time since the last look. A caller that has only seen some holds calls just this."""
        real, self.holds = time.monotonic(), holds
        elapsed, self._last_look = 0.0 if self._last_look is None else real - self._last_look, real
        self.duration += elapsed
        self._nested_since = min(self._nested_since, self.duration) if list(holds) == [NESTED] else math.inf
        spent = [self._has_used_cpu(hold) for hold in holds if hold.kind == WORKING]
        kinds = {hold.kind for hold in holds}
        is_waiting = (
            bool(kinds & {WAITING, WORKING}) and FIRM not in kinds and (all(spent) if is_forced else not spent)
        )
        if is_waiting and self.is_running:
            self.waited += elapsed
        elif is_waiting and self._was_waiting:
            # A look can take long because brokers are at work, for example starting tasks. That is not waiting.
            self.waited += min(elapsed, thresholds.LONGEST_LOOK)
        self._was_waiting = is_waiting
        self._credit = self._credit + elapsed if self.is_running else self.waited
        is_over = self.waited > thresholds.WAIT_GRACE or any(spent) or self.duration > thresholds.LONGEST_GRACE
        self.is_running = not is_forced and (self.is_running or is_over)

    def explain_delay(self, text: str = "") -> None:
        """Say once on stderr why time is slow: ``text``, or else the holds if they have lasted long."""
        if not self._has_explained and (text or (self.is_running and self.duration > thresholds.NOTICE)):
            self._has_explained = True
            text = text or f"the clock runs in real time because {explain(self.holds)}"
            print(f"pytest-flux: {text}", file=sys.stderr)

    def skip(self) -> None:
        """Do not count the real time until the next look."""
        self._last_look = None

    @property
    def pause(self) -> float:
        """Real seconds until the next look. Most processes block soon after their start, so the first are short."""
        return min(thresholds.SHORTEST_PAUSE + self.duration * thresholds.PAUSE_GROWTH, thresholds.LONGEST_PAUSE)

    @property
    def awaits_only_nested(self) -> bool:
        """Whether only nested instances have held time for a moment, so that their pedantic delays should end."""
        return self.duration - self._nested_since >= thresholds.NESTED_PAUSE

    def _has_used_cpu(self, hold: Hold) -> bool:
        first = self._first_cpu[hold[:3]] = min(self._first_cpu.get(hold[:3], math.inf), hold.cpu)
        return hold.cpu - first > thresholds.WORK_GRACE or hold[:3] in self._overridden

    def _has_had_grace(self, hold: Hold, *, is_jump: bool) -> bool:
        if hold.kind == FIRM:
            return not is_jump and self.duration > thresholds.FORCED_GRACE
        if self.duration > thresholds.LONGEST_GRACE or (hold.kind != CHANGED and hold[:3] in self._overridden):
            return True
        # The commands of a loop come and go, so after the first one they get only a moment.
        earlier = {each.kind for each in self._overridden.values() if each.root == hold.root}
        if hold.kind == WORKING:
            return self._has_used_cpu(hold) or (WORKING in earlier and self.duration > thresholds.FORCED_GRACE)
        if hold.kind == CHANGED:
            has_cause = any(each.root == hold.root and each.kind != CHANGED for each in self.holds)
            return has_cause and self.waited > thresholds.REPEATED_GRACE
        is_in_vain = (real_sleep.seconds_left(hold.pid) or 0.0) > thresholds.LONG_REAL_SLEEP
        return is_in_vain or self.waited > (thresholds.REPEATED_GRACE if earlier else thresholds.FORCED_GRACE)

    def _override(self, holds: Sequence[Hold], *, is_jump: bool) -> None:
        if holds and self.duration > thresholds.FORCED_GRACE:
            self.graced += self.duration
        self._overridden = {hold[:3]: hold for hold in holds}
        self._reported &= {hold.root for hold in holds}
        if not is_jump:
            return
        for hold in sorted(holds, key=lambda each: each.kind == CHANGED):
            if hold.root not in self._reported:
                self._reported.add(hold.root)
                reports.report_jump(describe(hold))

    def _sleeps_past(self, hold: Hold, now: int, event: float) -> bool:
        """Whether a real sleep is too long to wait for, and would last beyond ``event``, such as its time limit."""
        if hold.kind != WAITING or hold.thread or event == math.inf:
            return False
        state = read_thread(hold.pid, hold.pid)
        if hold.pid not in self._sleepers or self._sleepers[hold.pid][0] != state:
            left = real_sleep.seconds_left(hold.pid) or 0.0
            if left <= thresholds.LONG_REAL_SLEEP:
                return False
            # The kernel may only show the length of the sleep, so assume that it began with the process.
            age = max(time.time() - (process_table.start_time(hold.pid) or 0.0), 0.0)
            self._sleepers[hold.pid] = state, now + (left - age) * 1e6
        return self._sleepers[hold.pid][1] > event
