"""Replay a trace with the scheduler alone.

The result is the same as in an instance, but there are no messages, event logs or processes.

The broker's own ``Scheduler`` makes the decisions. If jobs do nothing but take time, the rest of the job manager is
small: a heap has the times at which jobs end, and the trace has the times of submissions. At each time, everything
happens in the same order as in an instance (``embedded/broker/clock/service.py``): jobs end, the scheduler runs,
jobs are submitted, the scheduler runs. A second heap has the events that only some replays have: failures and repairs
of nodes, and submissions that depend on the end of another job. At each time, these events come first.

In Standard Workload Format, job B can follow job A: the user waited for the end of A, thought for a while, and then
submitted B. If A ends earlier or later in the replay than in the trace, B is submitted earlier or later, too. So the
jobs that follow others must be known from the start (``set_aside``).

All jobs of a replay request the same kind of resources: either single cores on any nodes, or whole nodes. So it does
not matter which cores are free, and the pool only counts them, unless nodes can fail.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import heapify, heappop, heappush

from pytest_flux.embedded.broker.jobs.job import Job
from pytest_flux.embedded.broker.jobs.request import Request, make_request
from pytest_flux.embedded.broker.jobs.resource_pool import CountingPool, ResourcePool
from pytest_flux.embedded.broker.jobs.scheduler import UNLIMITED, Grant, Scheduler
from pytest_flux.embedded.traces.cluster import Cluster
from pytest_flux.embedded.traces.job import ReplayedJob, TraceJob
from pytest_flux.embedded.traces.options import ReplayOptions
from pytest_flux.embedded.traces.site_queue import ReplayQueue, SimulatedJob, SiteQueue
from pytest_flux.embedded.traces.site_rules import SiteRules
from pytest_flux.protocol.resource_set import Node, ResourceSet
from pytest_flux.reactor.clock import Clock
from pytest_flux.reactor.virtual_clock import MICROSECONDS

_START = 946684800 * MICROSECONDS
"""The start of an instance with a virtual clock. It must be the same here: it affects the last digits of floats."""


class _Clock(Clock):
    """A clock for the scheduler. ``now`` is set directly, in microseconds since the start."""

    __slots__ = ("now",)

    def __init__(self) -> None:
        super().__init__()
        self.now = 0

    def time(self) -> float:
        """The simulated time, in seconds since 1970."""
        return (_START + self.now) / MICROSECONDS


class Simulation:
    """A cluster that runs the jobs of one trace.

    ``interrupted`` has the names of jobs that a failure has ended, in the order of the failures.
    ``check_timeout`` is called frequently, and may raise an exception to abort the simulation.
    """

    def __init__(
        self, cluster: Cluster, policy: str, options: ReplayOptions, check_timeout: Callable[[], None]
    ) -> None:
        # If all jobs use whole nodes, the number of cores in a node does not matter: simulate nodes with one core.
        kept = (1 << (1 if options.whole_nodes else cluster.cores)) - 1
        resources = ResourceSet({rank: Node(f"fake{rank}", kept, 0) for rank in range(cluster.nodes)})
        self._clock = _Clock()
        self._options = options
        self._check_timeout = check_timeout
        self._rules: SiteRules | None = None
        self._queue = ReplayQueue(check_timeout)
        if cluster.priority is not None or cluster.limits:
            self._rules = SiteRules(cluster.priority, cluster.limits or {})
            self._queue = SiteQueue(check_timeout, self._rules)
        self._scheduler = Scheduler(self._clock, self._allocated, self._denied, lambda *_: None, self._queue)
        self._scheduler.configure(policy, UNLIMITED if cluster.depth == "unlimited" else cluster.depth)
        self._pool = ResourcePool(resources) if cluster.failures else CountingPool(resources)
        self._scheduler.pool = self._pool
        self.processors = resources.count("core")
        self._requests: dict[int, Request] = {}
        self._count = 0
        self._ends: list[tuple[int, int, SimulatedJob, int]] = []
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._followers: dict[str, list[tuple[int, TraceJob]]] = {}
        self._refused: list[tuple[int, tuple[str, str]]] = []
        self._requeues = cluster.requeue
        self._requeued: set[int] = set()
        self.interrupted: list[str] = []
        for order, (rank, down, up) in enumerate(cluster.failures, 1):
            self._plan(round(down * MICROSECONDS), -order, partial(self._fail, rank))
            if up < math.inf:
                # At the same moment, repairs come before failures.
                order += len(cluster.failures)
                self._plan(round(up * MICROSECONDS), -order, partial(self._pool.mark_up, [rank]))

    def set_aside(self, jobs: Iterable[tuple[int, TraceJob]]) -> list[tuple[int, TraceJob]]:
        """Set aside the jobs that follow an earlier job of the list that fits the cluster, and return all others.

        When the earlier job has ended, ``run`` submits the jobs that follow it.
        """
        others, earlier = [], set()
        for place, traced in jobs:
            if traced.after in earlier:
                self._followers.setdefault(traced.after, []).append((place, traced))
            else:
                others.append((place, traced))
            # The scheduler may reject a job only when it is first in the queue, which is too late for its followers.
            if traced.processors <= self.processors:
                earlier.add(traced.name)
        return others

    def run(self, jobs: Iterable[tuple[int, TraceJob]]) -> Iterator[tuple[int, ReplayedJob]]:
        """Run jobs in the order of their submission. When a job ends, yield its position in the trace and the job."""
        clock = self._clock
        # Nodes that fail at time 0 must be down before the first job arrives.
        yield from self._run_until(0)
        for place, traced in jobs:
            submit = round(traced.submit * MICROSECONDS)
            if submit > clock.now:
                yield from self._run_until(submit)
                clock.now = submit
            self._submit(place, traced, submit)
        yield from self._run_until(math.inf)
        while self._queue:
            # Give up only the first job: the others may be able to run without it. With all nodes down, none is
            # first.
            stuck = next((job for job, _ in self._queue.first(1)), None) or next(iter(self._queue))
            self._scheduler.remove(stuck)
            self._denied(stuck, "not enough nodes are up, and none will be repaired")
            yield from self._run_until(math.inf)

    def refused(self) -> list[tuple[str, str]]:
        """The jobs that can never run here, in the order of the trace: their names, and the reasons."""
        return [refused for _, refused in sorted(self._refused)]

    def _run_until(self, moment: float) -> Iterator[tuple[int, ReplayedJob]]:
        """Start jobs, and process everything that happens up to a moment."""
        clock, ends, events = self._clock, self._ends, self._events
        self._schedule()
        while ends or events:
            now = ends[0][0] if ends else events[0][0]
            if events and events[0][0] < now:
                now = events[0][0]
            if now > moment:
                return
            clock.now = now
            while events and events[0][0] == now:
                heappop(events)[2]()
            while ends and ends[0][0] == now:
                _, _, job, start = heappop(ends)
                self._scheduler.free(job)
                traced = job.traced
                if self._rules is not None:
                    self._rules.change(traced, -1, now / MICROSECONDS)
                if self._followers and job.id not in self._requeued:
                    self._submit_followers(traced.name, has_run=True)
                times = (job.submit / MICROSECONDS, start / MICROSECONDS, now / MICROSECONDS)
                yield job.place, ReplayedJob(traced.name, traced.user, traced.processors, traced.limit, *times)
            self._schedule()

    def _schedule(self) -> None:
        self._check_timeout()
        if isinstance(self._queue, SiteQueue):
            self._queue.begin_pass(self._clock.now / MICROSECONDS, has_room=self._pool.free_cores > 0)
        self._scheduler.schedule()

    def _plan(self, moment: int, order: int, event: Callable[[], None]) -> None:
        """Call a function at a moment. Events of the same moment are sorted by ``order``, which must be unique."""
        heappush(self._events, (moment, order, event))

    def _submit(self, place: int, traced: TraceJob, submit: int) -> None:
        self._count += 1
        job = SimulatedJob(self._count, place, traced, submit)
        reason = None if self._rules is None else self._rules.reason_against(traced)
        if reason is None:
            self._scheduler.add(job, self._request(traced))
        else:
            self._denied(job, reason)

    def _submit_followers(self, name: str, *, has_run: bool) -> None:
        """A job has ended or was refused: plan the submission of the jobs that follow it."""
        now = self._clock.now
        for place, traced in self._followers.pop(name, ()):
            if has_run and traced.think >= 0:
                submit = now + round(traced.think * MICROSECONDS)
            else:
                submit = max(now, round(traced.submit * MICROSECONDS))
            self._plan(submit, place, partial(self._submit, place, traced, submit))

    def _fail(self, rank: int) -> None:
        """Let a node fail. The jobs on it end now."""
        now = self._clock.now
        self._pool.mark_down([rank])
        interrupted = []
        for index, (end, job_id, job, start) in enumerate(self._ends):
            if end > now and rank in job.resources:
                self._ends[index] = now, job_id, job, start
                interrupted.append((job_id, job.traced.name))
                if self._requeues:
                    self._requeued.add(job_id)
                    self._plan(now, job.place, partial(self._submit, job.place, job.traced, now))
        self.interrupted += [name for _, name in sorted(interrupted)]
        heapify(self._ends)

    def _request(self, traced: TraceJob) -> Request:
        """The request of a job. Jobs with the same number of processors share it, except for the time limit."""
        request = self._requests.get(traced.processors)
        if request is None:
            request = self._requests[traced.processors] = make_request(self._options.jobspec(traced))
        return request._replace(duration=self._options.duration(traced))

    def _allocated(self, job: Job, grant: Grant) -> None:
        assert isinstance(job, SimulatedJob)
        job.resources = grant.resources
        now = self._clock.now
        if self._rules is not None:
            self._rules.change(job.traced, 1, now / MICROSECONDS)
        heappush(self._ends, (now + round(job.traced.runtime * MICROSECONDS), job.id, job, now))

    def _denied(self, job: Job, note: str) -> None:
        assert isinstance(job, SimulatedJob)
        self._refused.append((job.place, (job.traced.name, note)))
        self._submit_followers(job.traced.name, has_run=False)
