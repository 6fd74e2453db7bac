"""The scheduler's queue in a replay with priorities or queue limits.

Priorities change all the time, and an overloaded cluster has thousands of waiting jobs. Sorting them for every
scheduling pass would make a replay quadratic. Instead, jobs are grouped into *lanes*: all jobs in a lane have the
same priority, and a limit holds back either all of them or none. A lane is in submission order, so a pass only merges
the fronts of the lanes, and its cost depends on the number of users rather than the number of jobs.

A priority function can rank any two jobs differently, so with one, each job is a lane of its own.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Hashable, Iterable, Iterator
from heapq import heapify, heappop, heapreplace

from pytest_flux.embedded.broker.jobs.job import Job
from pytest_flux.embedded.broker.jobs.request import Request
from pytest_flux.embedded.broker.jobs.waiting_jobs import WaitingJobs
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.site_rules import SiteRules
from pytest_flux.protocol.job_state import URGENCY_DEFAULT
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.reactor.virtual_clock import MICROSECONDS

_CHECK_INTERVAL = 64
"""The number of jobs that a pass may consider between two checks of the timeout."""


class SimulatedJob(Job):
    """The part of a job that the scheduler uses. ``id`` is its position in submission order."""

    __slots__ = ("place", "resources", "submit", "traced")

    def __init__(self, number: int, place: int, traced: TraceJob, submit: int) -> None:
        # Setting the other fields would take longer than everything else that is done for a job.
        self.id = number
        self.priority = URGENCY_DEFAULT
        self.place = place
        self.traced = traced
        self.submit = submit
        self.resources: ResourceSet


class ReplayQueue(WaitingJobs):
    """A queue that calls ``check_timeout`` during long passes: one conservative pass can take minutes."""

    def __init__(self, check_timeout: Callable[[], None]) -> None:
        super().__init__()
        self._check_timeout = check_timeout

    def first(self, count: int) -> Iterator[tuple[Job, Request]]:
        """See WaitingJobs."""
        for number, entry in enumerate(self._first(count), 1):
            if not number % _CHECK_INTERVAL:
                self._check_timeout()
            yield entry

    def _first(self, count: int) -> Iterator[tuple[Job, Request]]:
        return self._from(0, count)


class SiteQueue(ReplayQueue):
    """A queue that is ordered by a site's priorities, and hides the jobs that its limits hold back."""

    def __init__(self, check_timeout: Callable[[], None], rules: SiteRules) -> None:
        super().__init__(check_timeout)
        self._rules = rules
        self._lanes: dict[Hashable, list[int]] = {}
        self._jobs: dict[int, tuple[SimulatedJob, Hashable]] = {}
        # Backfill searches each limited queue separately, so that it can skip one that is at its limit.
        self._by_queue: dict[str | None, WaitingJobs] = {}
        self._priorities: dict[Hashable, float] = {}
        self._now = 0.0
        self._has_room = True

    def begin_pass(self, now: float, *, has_room: bool) -> None:
        """Discard the priorities of the last pass. If the cluster has no room, no priority is computed."""
        self._priorities.clear()
        self._now, self._has_room = now, has_room

    def add(self, job: Job, request: Request) -> None:
        """See WaitingJobs."""
        assert isinstance(job, SimulatedJob)
        super().add(job, request)
        lane = self._rules.lane_of(job.traced, job.id)
        self._jobs[job.id] = job, lane
        self._lanes.setdefault(lane, []).append(job.id)
        self._queue_of(job).add(job, request)

    def remove(self, job: Job) -> None:
        """See WaitingJobs."""
        super().remove(job)
        if job.id in self._jobs:
            job, lane = self._jobs.pop(job.id)
            ids = self._lanes[lane]
            del ids[bisect_left(ids, job.id)]
            if not ids:
                del self._lanes[lane]
            self._queue_of(job).remove(job)

    def backfill_candidates(
        self, head: Job, depth: int, free: int, time_left: float, extra: int
    ) -> Iterator[tuple[Job, Request]]:
        """See WaitingJobs."""
        after = self._key(head.id)
        if len(self) - 1 > depth:
            return self._take((key for key in self._in_order() if key > after), depth)
        keys = [
            self._key(job_id)
            for name, queue in self._by_queue.items()
            for _, job_id in queue.small_enough(int(min(free, self._rules.room_in(name))), time_left, extra)
        ]
        return self._take((key for key in sorted(keys) if key > after and not self._is_held(key[1])), depth)

    def _first(self, count: int) -> Iterator[tuple[Job, Request]]:
        return self._take(self._in_order() if self._has_room else (), count)

    def _take(self, keys: Iterable[tuple[float, int]], count: int) -> Iterator[tuple[Job, Request]]:
        for _, job_id in keys:
            yield self.entries[job_id][1:]
            count -= job_id in self.entries
            if not count:
                return

    def _in_order(self) -> Iterator[tuple[float, int]]:
        """Merge the lanes. Usage only grows during a pass, so a lane that is held once stays held."""
        fronts = [(self._key(ids[0]), ids) for ids in self._lanes.values() if not self._is_held(ids[0])]
        heapify(fronts)
        while fronts:
            key, ids = fronts[0]
            if self._is_held(key[1]):
                heappop(fronts)
                continue
            yield key
            place = bisect_right(ids, key[1])
            if place < len(ids):
                heapreplace(fronts, ((key[0], ids[place]), ids))
            else:
                heappop(fronts)

    def _key(self, job_id: int) -> tuple[float, int]:
        job, lane = self._jobs[job_id]
        priority = self._priorities.get(lane)
        if priority is None:
            priority = self._rules.priority_of(job.traced, job.submit / MICROSECONDS, self._now)
            self._priorities[lane] = priority
        return -priority, job_id

    def _is_held(self, job_id: int) -> bool:
        traced = self._jobs[job_id][0].traced
        return traced.processors > self._rules.room_in(traced.queue)

    def _queue_of(self, job: SimulatedJob) -> WaitingJobs:
        name = job.traced.queue if self._rules.is_limited(job.traced.queue) else None
        if name not in self._by_queue:
            self._by_queue[name] = WaitingJobs()
            self._by_queue[name].index_by_size(True)
        return self._by_queue[name]
