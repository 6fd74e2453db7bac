"""The window: the first jobs in the queue, which flux-core's job manager would send to its scheduler.

In flux-core, ``queue-depth`` or ``mode`` limit how many jobs the job manager sends to the scheduler at a time. Here
the scheduler sees all jobs. The window matters only to tools, which show its size and its jobs' annotations.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.jobs.scheduler import QUEUE_DEPTH

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.scheduler import Scheduler

_REASON = "insufficient resources"


class Window:
    """The first waiting jobs of ``scheduler``. Their number is the scheduler's ``window``."""

    def __init__(self, scheduler: Scheduler, annotate: Callable[[Job, dict[str, Any]], None]) -> None:
        self._scheduler = scheduler
        self._annotate = annotate
        self._explained: dict[int, Job] = {}
        self._estimated: dict[int, Job] = {}

    def forecast(self) -> None:
        """Annotate each job in the window with its estimated start time, and remove outdated estimates."""
        estimates = list(self._scheduler.forecast(min(self._scheduler.window or QUEUE_DEPTH, QUEUE_DEPTH)))
        before, self._estimated = self._estimated, {job.id: job for job, _ in estimates}
        for job in before.values():
            if job.is_queued and job.id not in self._estimated:
                self._annotate(job, {"sched": {"t_estimate": None}})
        for job, begin in estimates:
            if (job.annotations or {}).get("sched", {}).get("t_estimate") != begin:
                self._annotate(job, {"sched": {"t_estimate": begin}})

    def explain(self) -> None:
        """Annotate each job in the window with the reason for its wait. Remove the annotation from other jobs."""
        shown = islice(self._scheduler, self._scheduler.window)
        before, self._explained = self._explained, {job.id: job for job in shown}
        for job in before.values():
            if job.is_queued and job.id not in self._explained:
                self._annotate(job, {"sched": {"reason_pending": None, "jobs_ahead": None}})
        for ahead, job in enumerate(self._explained.values()):
            if (job.annotations or {}).get("sched", {}).get("jobs_ahead") != ahead:
                self._annotate(job, {"sched": {"reason_pending": _REASON, "jobs_ahead": ahead}})
