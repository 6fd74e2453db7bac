"""Decide whether a sleep whose length has passed in real time ends without the clock.

That is right only if virtual time is not going to move: nobody moves it, or it waits for the sleeping process itself.
In any other case, the speed of the machine would decide the run time of a job.

Outside ``follow()``, a test moves time with one request after another. The clock therefore counts as driven for a
while after each step, but only for the sleeps and jobs that existed then: the test may be waiting for a newer one.
"""

from __future__ import annotations

import math

from pytest_flux.protocol.fluid import f58plain
from pytest_flux.simtime import thresholds

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.clock.root import RootTimekeeper
    from pytest_flux.embedded.broker.clock.sleepers import Sleepers
    from pytest_flux.embedded.broker.clock.table import HoldTable
    from pytest_flux.embedded.broker.clock.timekeeper import Workload
    from pytest_flux.reactor.reactor import Reactor


class OverdueSleeps:
    """The last step of the clock, and the jobs that block the next one."""

    def __init__(
        self, keeper: RootTimekeeper, reactor: Reactor, workload: Workload, sleepers: Sleepers, table: HoldTable
    ) -> None:
        self._keeper = keeper
        self._reactor = reactor
        self._workload = workload
        self._sleepers = sleepers
        self._table = table
        self._driven_until = -math.inf
        # The count of sleeps and the newest job at the last step.
        self._sleeps = self._newest_job = 0
        self._job_events = 0

    def note_step(self, seconds: float) -> None:
        """Record that a client moves time, and may take ``seconds`` to send its next request."""
        self._driven_until = self._reactor.monotonic() + seconds
        self._sleeps, self._newest_job = self._sleepers.count, self._workload.newest_job()

    def note_look(self, *, has_goal: bool) -> None:
        """Record a look of the stepper. Its first has no goal, and must not count each time that a test polls."""
        before, self._job_events = self._job_events, self._workload.job_events()
        if has_goal or before != self._job_events:
            self.note_step(thresholds.BETWEEN_STEPS)

    def must_end(self, path: str, number: int, *, is_driven: bool) -> bool:
        """Whether the sleep ``number`` ends now. ``path`` is its ``Turn.job``."""
        jobs = path.lstrip("/").split("/")
        if not is_driven and not self._is_between_steps(jobs[0], number):
            return True
        awaited = self._keeper.killed_jobs() | self._keeper.changing_jobs()
        return not awaited.isdisjoint(jobs) or self.is_clock_blocked()

    def _is_between_steps(self, job: str, number: int) -> bool:
        if self._reactor.monotonic() >= self._driven_until:
            return False
        # Job ids grow, and the digits of F58 are in the order of ASCII.
        newest = f58plain(self._newest_job)
        is_of_earlier_job = bool(job) and (len(job), job) <= (len(newest), newest)
        return number <= self._sleeps or is_of_earlier_job

    def is_clock_blocked(self) -> bool:
        """Whether a job takes so long to exit or start that it may be waiting for a sleep outside it."""
        if killed := self._keeper.killed_jobs():
            return self._table.has_lapsed("blocked", killed, thresholds.SLEEP_BESIDE_KILL)
        if self._workload.unsettled():
            return self._table.has_lapsed("blocked", [self._workload.job_events()], thresholds.SLEEP_BESIDE_START)
        return False
