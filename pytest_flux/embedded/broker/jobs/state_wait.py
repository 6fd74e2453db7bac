"""``state-wait`` and ``queue-wait`` in ``[pytest-flux]``: each job stays in a pending state for a while.

These waits post no events, so neither an event log nor a job's dependencies show them. The wait in CLEANUP is the
modelled epilog (``embedded/broker/site_setup.py``), which a shutdown and a reused instance know how to skip.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.reactor.clock import Clock, Timer


class StateWait:
    """Keeps each job in one state for ``seconds``, and then calls ``release`` with it.

    The jobs of simulated users do not wait: they are the load that was there before the test.
    """

    def __init__(self, clock: Clock, seconds: float, release: Callable[[Job], None]) -> None:
        self._clock = clock
        self._seconds = seconds
        self._release = release
        self._timers: dict[int, Timer] = {}
        self._waited: set[int] = set()

    def delays(self, job: Job, elapsed: float = 0.0) -> bool:
        """Whether a job must still wait. The first call for a job starts the rest of its wait after ``elapsed``."""
        if job.id in self._waited or job.userid in SIMULATED_USERIDS:
            return False
        if job.id not in self._timers:
            if elapsed >= self._seconds:
                return False
            # After a restart, the clock may be behind the times in the job's log.
            rest = self._seconds - max(elapsed, 0.0)
            timer = self._timers[job.id] = self._clock.call_later(rest, lambda: self._expire(job))
            timer.userid = job.userid
        return True

    def forget(self, job: Job) -> None:
        """Drop a job that will not wait again, so that a virtual clock does not jump to the end of its wait."""
        self._waited.discard(job.id)
        if (timer := self._timers.pop(job.id, None)) is not None:
            timer.cancel()

    def _expire(self, job: Job) -> None:
        del self._timers[job.id]
        self._waited.add(job.id)
        self._release(job)
