"""The rules of a site in a replay: priorities of jobs, and limits for the running jobs of a queue.

flux-core leaves both to plugins, such as those of flux-accounting. Here, a function calculates the priority of each
waiting job whenever the scheduler runs, so the priority can depend on time and on the user's past usage.

The usage ``u`` of a user is measured in processor seconds. It decays: after a week, only half of it counts, as in
Slurm and in flux-accounting by default. If the user's jobs run on ``p`` processors, and ``r`` is the rate of decay,
then ``u' = p - r u``. This equation has an exact solution, so ``u`` is only calculated when it is needed, or when
``p`` changes.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping
from typing import NamedTuple

from pytest_flux.embedded.traces.cluster import Priority
from pytest_flux.embedded.traces.job import TraceJob

_DECAY = math.log(2) / (7 * 86400)


def _fair_share(job: TraceJob, waited: float, used: float) -> float:
    return -used


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not math.isnan(value)


class _Usage(NamedTuple):
    """The usage of a user at the time ``since``, and the number of processors that the user has had since then."""

    amount: float
    since: float
    processors: int

    def at(self, now: float) -> float:
        """The usage now."""
        lost = -math.expm1(_DECAY * (self.since - now))
        return self.amount * (1 - lost) + self.processors * lost / _DECAY


class SiteRules:
    """Priorities and limits, and the present usage of users and queues. Times are in seconds.

    ``priority`` is a function, "fair-share" to prefer users with a low usage, or None for the order of submission.
    ``limits`` has, for each limited queue, the largest number of ``jobs`` that may run at the same time, and of
    ``processors`` that they may use.
    """

    def __init__(self, priority: Priority | str | None, limits: Mapping[str, Mapping[str, int]]) -> None:
        self.priority = _fair_share if isinstance(priority, str) else priority
        self._limits = {
            queue: (limit.get("jobs", math.inf), limit.get("processors", math.inf)) for queue, limit in limits.items()
        }
        self._running = dict.fromkeys(limits, (0, 0))
        self._usage: dict[str, _Usage] = {}

    def change(self, job: TraceJob, sign: int, now: float) -> None:
        """Update the usage of users and queues, because a job has started (``sign`` is 1) or ended (-1)."""
        if self.priority is not None:
            usage = self._usage.get(job.user, _Usage(0.0, now, 0))
            self._usage[job.user] = _Usage(usage.at(now), now, usage.processors + sign * job.processors)
        if job.queue in self._running:
            jobs, processors = self._running[job.queue]
            self._running[job.queue] = jobs + sign, processors + sign * job.processors

    def priority_of(self, job: TraceJob, submit: float, now: float) -> float:
        """The priority of a waiting job. Raises ValueError if it is not a number."""
        if self.priority is None:
            return 0.0
        usage = self._usage.get(job.user)
        found = self.priority(job, now - submit, 0.0 if usage is None else usage.at(now))
        if not _is_number(found):
            raise ValueError(f"the priority function returned {found!r} for job {job.name}: expected a number")
        return found

    def is_limited(self, queue: str) -> bool:
        """Whether a queue has limits."""
        return queue in self._limits

    def room_in(self, queue: str | None) -> float:
        """The size of the largest job that a queue's limits allow to start now."""
        if queue is None or queue not in self._limits:
            return math.inf
        (jobs, processors), (most_jobs, most_processors) = self._running[queue], self._limits[queue]
        return most_processors - processors if jobs < most_jobs else 0

    def lane_of(self, job: TraceJob, number: int) -> Hashable:
        """A key shared by jobs that always have the same priority, and that limits always treat alike."""
        if self.priority is not None and self.priority is not _fair_share:
            return number
        user = job.user if self.priority is not None else None
        if job.queue not in self._limits:
            return (user,)
        return user, job.queue, job.processors if self._limits[job.queue][1] < math.inf else 0

    def reason_against(self, job: TraceJob) -> str | None:
        """Why a job can never run, in flux-core's words; None if it can."""
        _, most = self._limits.get(job.queue, (math.inf, math.inf))
        if job.processors <= most:
            return None
        return f"requested processors ({job.processors}) exceeds policy limit of {most} for queue {job.queue}"
