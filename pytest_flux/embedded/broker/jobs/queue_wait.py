"""``queue-wait`` in ``[pytest-flux]``: each job stays in SCHED for a while, as on a busy cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.reactor.clock import Clock, Timer


class QueueWait:
    """Keeps each job from the scheduler for ``seconds``, and then calls ``release`` with it.

    The jobs of simulated users do not wait: they are the load that was there before the test.
    """

    def __init__(self, clock: Clock, seconds: float, release: Callable[[Job], None]) -> None:
        self._clock = clock
        self._seconds = seconds
        self._release = release
        self._timers: dict[int, Timer] = {}
        self._waited: set[int] = set()

    def delays(self, job: Job) -> bool:
        """Whether a job in SCHED must still wait. The first call for a job starts its wait."""
        if job.id in self._waited or job.userid in SIMULATED_USERIDS:
            return False
        if job.id not in self._timers:
            timer = self._timers[job.id] = self._clock.call_later(self._seconds, lambda: self._expire(job))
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
