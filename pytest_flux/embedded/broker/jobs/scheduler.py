"""The built-in scheduler, sched-simple: it decides which job gets resources next.

Jobs wait in order of priority, then of submission. ``[sched-simple] queue-policy`` selects one of three policies:

* ``fcfs``: strict order. This is the default and flux-core's only policy, so a test that needs backfill fails here
  as it would there.
* ``easy``: the first waiting job, the *head*, has a reservation for the earliest time at which it fits. A later job
  may start now if it finishes before that time, or if it leaves enough resources for the head (the "extra nodes" of
  Mu'alem and Feitelson, IEEE TPDS 12(6), 2001).
* ``conservative``: every waiting job has a reservation (``plan.py``).

An EASY pass starts jobs in order until one does not fit. To find that job's start time, it releases running jobs in
order of their end times in a copy of the pool, the *shadow*, until the head fits. It then tries the next
``queue-depth`` jobs. A job that would still be running at the head's start time must also fit in the shadow.

Invariants:

* A backfilled job never delays the head. If the head waits for a job without a time limit, its start time is unknown,
  so later jobs get only nodes that the head can never use. The first of them that does not fit becomes a second head.
* A job that waits for down or drained nodes reserves nothing; otherwise one broken node could idle the cluster.
* After a pass, no job can start until something changes. Starting one job can change the nodes that another would
  get, so a pass repeats until it starts nothing new.
* The callbacks may add or remove jobs, so the queue is read again after each call.
* A pass does no I/O, which lets trace replays use this class without a broker.

To keep a pass fast, backfill skips jobs that need more cores than are free (``waiting_jobs.py``) and requests equal
to one that has just failed (``Request.key``). Feasibility is checked once per distinct request.
"""

from __future__ import annotations

import math
import os
import sys
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker.jobs.plan import ALL_RANKS, Plan
from pytest_flux.embedded.broker.jobs.request import Request, make_request
from pytest_flux.embedded.broker.jobs.resource_pool import Infeasible, ResourcePool, Wanted, bits_of
from pytest_flux.embedded.broker.jobs.waiting_jobs import WaitingJobs
from pytest_flux.protocol.config_tables import QUEUE_POLICIES
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import f58, f58_for
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.reactor.clock import Clock


QUEUE_DEPTH = 128
"""The default number of jobs after the head that one pass tries."""

UNLIMITED = sys.maxsize
"""The queue depth that means all jobs."""

WINDOW = 8
"""How many jobs flux-core's job manager sends its scheduler at a time, if the module has no other setting."""

DENY, EXPLAIN, KEEP_ENDS = 1, 2, 4
"""Debug flags of flux-core's sched-simple: refuse all jobs, log why jobs wait, refuse new time limits."""

_CONSTRAINTS = 256
"""The number of constraints whose matching ranks are cached. Each takes a byte for each rank."""

_REQUESTS = 1 << 14
"""The number of requests whose feasibility is cached."""

_OF_WAITING = {"t_estimate": None, "reason_pending": None, "jobs_ahead": None}
"""Annotations of waiting jobs, which are removed when a job starts."""

Denied = Callable[["Job", str], None]


def _name(job: Job) -> str:
    return f58_for(job.id, os.environ)


class Grant(NamedTuple):
    """An allocation. ``expiration`` is 0 if it has no end.

    If the job was started by backfill, ``head`` is the job that it has overtaken.
    """

    resources: ResourceSet
    starttime: float
    expiration: float
    head: Job | None

    def encode(self) -> dict[str, Any]:
        """The allocation as R (RFC 20)."""
        return self.resources.replace(starttime=self.starttime, expiration=self.expiration).encode_for_job()

    def annotations(self) -> dict[str, Any]:
        """The scheduler's annotations for a job that starts. They replace those of the waiting job."""
        backfill = {} if self.head is None else {"backfill": f58(self.head.id)}
        return {"sched": {**_OF_WAITING, "resource_summary": self.resources.summary(), **backfill}}


class Scheduler:
    """The waiting jobs in order, and the resources and end times of running jobs."""

    def __init__(
        self,
        clock: Clock,
        allocated: Callable[[Job, Grant], None],
        denied: Denied,
        annotate: Callable[[Job, dict[str, Any]], None],
        queue: WaitingJobs | None = None,
    ) -> None:
        self._clock = clock
        self.pool: ResourcePool | None = None
        self._allocated = allocated
        self._denied = denied
        self._annotate = annotate
        self._queue = WaitingJobs() if queue is None else queue
        # With backfill: the jobs whose feasibility has not been checked yet.
        self._unchecked: list[int] = []
        self._checked_against: ResourceSet | None = None
        # The resources and expiration of each running job; 0 means no limit.
        self._running: dict[int, tuple[ResourceSet, float]] = {}
        # (expiration, job id), sorted; infinity means no limit.
        self._ends: list[tuple[float, int]] = []
        self._estimated: tuple[Job, float] | None = None
        # Caches by Request.key and Request.constraint_key, each with the resources that it is valid for.
        self._feasible: tuple[ResourceSet | None, dict[str, str]] = None, {}
        self._fulfilling: tuple[ResourceSet | None, dict[str, tuple[Wanted, int]]] = None, {}
        # The head of the current pass, and its estimated start time.
        self._head: tuple[Job, float] | None = None
        # The requests of this pass whose start time is unknown, the ranks reserved for them, and a mask of the rest.
        self._unknown: set[str] = set()
        self._closed: set[int] = set()
        self._open = ALL_RANKS
        self.policy = QUEUE_POLICIES[0]
        self.depth = QUEUE_DEPTH
        self.flags = 0
        self.passes = 0
        self.window: int | None = WINDOW
        self.knows_parts = True
        # Logs the debug messages of flux-core's sched-simple, if they are enabled.
        self.debug: Callable[[str], None] | None = None

    def configure(self, policy: str | None, depth: int | None) -> None:
        """Set the policy and the queue depth. None means the default. ``depth`` may be UNLIMITED."""
        self.policy = policy or QUEUE_POLICIES[0]
        self.depth = depth or QUEUE_DEPTH
        self._queue.index_by_size(self._backfills)
        self._unchecked = list(self._queue.entries) if self._backfills else []

    @property
    def _backfills(self) -> bool:
        return self.policy != "fcfs"

    @property
    def is_online(self) -> bool:
        """Whether the scheduler has resources."""
        return self.pool is not None

    @property
    def running(self) -> int:
        """The number of jobs that hold resources."""
        return len(self._running)

    @property
    def pending(self) -> int:
        """The number of jobs in the window (window.py)."""
        if not self.is_online:
            return 0
        return len(self._queue) if self.window is None else min(len(self._queue), self.window)

    def __len__(self) -> int:
        return len(self._queue)

    def __iter__(self) -> Iterator[Job]:
        return iter(self._queue)

    def add(self, job: Job, request: Request | None = None) -> None:
        """Add a job that waits for resources. ``request`` is the request in its jobspec, if the caller has it."""
        try:
            request = request or make_request(job.jobspec)
        except ProtocolError as error:
            self._denied(job, f"cannot parse jobspec: {error}")
            return
        self._queue.add(job, request)
        if self._backfills:
            self._unchecked.append(job.id)

    def remove(self, job: Job) -> None:
        """Remove a job that no longer waits."""
        self._queue.remove(job)
        if self._estimated is not None and self._estimated[0] is job:
            self._estimated = None

    def go_online(self, pool: ResourcePool) -> None:
        """Use these resources, all of which are free. The caller then restores the running jobs."""
        self.pool = pool
        self._running.clear()
        self._ends.clear()

    def go_offline(self) -> None:
        """Forget the resources, and which jobs hold them."""
        self.pool = None
        self.flags = 0
        self._running.clear()
        self._ends.clear()
        self._estimated = None

    def restore(self, job: Job) -> None:
        """Allocate the resources that a job already held before a restart. ProtocolError if they are missing."""
        if self.pool is None or job.R is None:
            return
        resources = ResourceSet.decode(job.R)
        missing = sorted(rank for rank in resources if rank not in self.pool.resources)
        if missing:
            raise ProtocolError(f"allocation contains ranks not in resource pool: {missing}")
        # The configuration may have lost some of the job's cores or GPUs. They must not enter the pool later.
        resources = resources.intersect(self.pool.resources)
        self.pool.take(resources)
        self._hold(job, resources, float(job.R["execution"].get("expiration", 0.0)))
        if self.debug is not None:
            details = f"priority={job.priority} userid={job.userid} t_submit={job.t_submit:.1f}"
            self.debug(f"hello: id={_name(job)} {details}")

    def _hold(self, job: Job, resources: ResourceSet, expiration: float) -> None:
        """Record the resources and the end time of a running job; 0 means no end."""
        self._running[job.id] = resources, expiration
        insort(self._ends, (expiration or math.inf, job.id))

    def _drop(self, job: Job) -> tuple[ResourceSet, float]:
        """Forget a running job. Return its resources and its end time."""
        resources, expiration = self._running.pop(job.id)
        del self._ends[bisect_left(self._ends, (expiration or math.inf, job.id))]
        return resources, expiration

    def free(self, job: Job) -> None:
        """Release the resources of a job."""
        if job.id in self._running:
            self.release(job, self._running[job.id][0], final=True)

    def release(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Release some of a job's resources. ``final`` means that the job keeps none."""
        if job.id not in self._running or self.pool is None:
            return
        held, expiration = self._drop(job)
        self.pool.give_back(resources)
        if not final:
            self._hold(job, held.without(resources), expiration)
        if self.debug is not None:
            self.debug(f"free: {_name(job)}: {resources.summary()}{' (final)' if final else ''}")

    def update_expiration(self, job: Job, expiration: float) -> None:
        """Apply a new end time of a running job."""
        if job.id in self._running:
            self._hold(job, self._drop(job)[0], expiration)

    def check(self, jobspec: dict[str, Any]) -> None:
        """Raise Infeasible or ProtocolError if a job with this jobspec can never run here."""
        request = make_request(jobspec)
        if self.pool is not None and (reason := self._why_infeasible(request, self.pool)):
            raise Infeasible(reason)

    def schedule(self) -> None:
        """Start all jobs that can start now."""
        if self.pool is None:
            return
        self.passes += 1
        if self.flags & DENY:
            for job in self:
                self.remove(job)
                self._denied(job, "DEBUG_FAIL_ALLOC")
        if self._backfills:
            self._refuse_new(self.pool)
        look = self._look_by_plan if self.policy == "conservative" else self._look_in_order
        while look(self.pool):
            pass
        self._note_estimate()

    def forecast(self, count: int) -> Iterator[tuple[Job, float]]:
        """Estimate the start times of the first ``count`` jobs under fcfs, assuming that jobs use their time limits.

        The estimates stop at a job that waits for one without a time limit, and after a job that has none itself.
        """
        if self.pool is None or not self._queue or not self._ends or self._ends[0][0] == math.inf:
            return
        shadow, begin = self.pool.copy(), self._clock.time()
        ends = [(end, job_id, self._running[job_id][0]) for end, job_id in self._ends]
        for job, request in self._queue.first(count):
            wanted, _ = self._fulfils(request, self.pool)
            while (found := shadow.find(request.need, wanted)) is None:
                if not ends or ends[0][0] == math.inf:
                    return
                end = ends[0][0]
                while ends and ends[0][0] == end:
                    shadow.give_back(heappop(ends)[2])
                begin = max(begin, end)
            yield job, begin
            if not request.duration:
                return
            shadow.take(found)
            heappush(ends, (begin + request.duration, job.id, found))

    def _refuse_new(self, pool: ResourcePool) -> None:
        """Refuse new jobs that can never run here.

        Backfill would not refuse these jobs, because it skips all jobs that do not fit now.
        """
        if self._checked_against is not pool.resources:
            self._checked_against = pool.resources
            self._unchecked = list(self._queue.entries)
        unchecked, self._unchecked = self._unchecked, []
        for job_id in unchecked:
            if job_id in self._queue.entries:
                self._refuse(*self._queue.entries[job_id][1:], pool)

    def _look_in_order(self, pool: ResourcePool) -> bool:
        """Start jobs in order until one does not fit, then those that EASY allows. Return whether to try again."""
        self._forget_last_look()
        for job, request in self._queue.first(self.depth + 1):
            if request.key in self._unknown or self._refuse(job, request, pool) or self._is_closed(request, pool):
                continue
            found = pool.find(request.need, self._wanted(request, pool))
            if found is not None:
                self._start(job, request, pool, found)
            elif self.policy != "easy":
                return False
            elif (estimate := self._estimate(pool, request)) is not None:
                self._head = job, estimate[0]
                return self._backfill(pool, job, request, *estimate)
            elif self._set_aside(request, pool):
                return False
        return False

    def _forget_last_look(self) -> None:
        self._head = None
        self._unknown.clear()
        self._closed.clear()
        self._open = ALL_RANKS

    def _set_aside(self, request: Request, pool: ResourcePool) -> bool:
        """Reserve nodes for a job whose start time is unknown. Return whether no node is left for other jobs.

        If the job waits for nodes that are down or drained, other jobs may use all other nodes. If it waits for a job
        without time limit, other jobs may not use any node that it could need.
        """
        self._unknown.add(request.key)
        wanted, _ = self._fulfils(request, pool)
        eligible = pool.eligible(request.need, wanted)
        if not self._closed.issuperset(eligible):
            idle = pool.copy()
            idle.free_all()
            if idle.fits(request.need, wanted):
                self._closed.update(eligible)
                self._open &= ~bits_of(eligible)
        return len(self._closed) == len(pool.resources)

    def _is_closed(self, request: Request, pool: ResourcePool) -> bool:
        """Whether all ranks that fulfil a request's constraint are reserved for other jobs."""
        ranks = self._fulfils(request, pool)[1]
        return ranks is not None and not ranks & self._open

    def _wanted(self, request: Request, pool: ResourcePool) -> Wanted | None:
        """A function that tells whether a job may use a rank; None if it may use every rank."""
        wanted, closed = self._fulfils(request, pool)[0], self._closed
        if not closed:
            return wanted
        return lambda rank: rank not in closed and (wanted is None or bool(wanted(rank)))

    def _fulfils(self, request: Request, pool: ResourcePool) -> tuple[Wanted | None, int | None]:
        """The ranks that fulfil a request's constraint, as function and as bit mask. None if every rank does."""
        if request.constraint is None:
            return None, None
        resources, known = self._fulfilling
        if resources is not pool.resources or len(known) == _CONSTRAINTS:
            resources, known = self._fulfilling = pool.resources, {}
        if request.constraint_key not in known:
            wanted = request.wanted(pool.resources)
            ranks = [rank for rank in pool.resources if wanted is None or wanted(rank)]
            flags = bytearray(max(pool.resources, default=0) + 1)
            for rank in ranks:
                flags[rank] = True
            known[request.constraint_key] = flags.__getitem__, bits_of(ranks)
        return known[request.constraint_key]

    def _why_infeasible(self, request: Request, pool: ResourcePool) -> str:
        """The reason why a request can never be satisfied here; '' if it can."""
        resources, reasons = self._feasible
        if resources is not pool.resources or len(reasons) == _REQUESTS:
            resources, reasons = self._feasible = pool.resources, {}
        if request.key not in reasons:
            try:
                pool.check(request.need, self._fulfils(request, pool)[0])
                reasons[request.key] = ""
            except Infeasible as error:
                reasons[request.key] = str(error)
        return reasons[request.key]

    def _refuse(self, job: Job, request: Request, pool: ResourcePool) -> bool:
        """Refuse the job if it can never run here. Return whether it was refused."""
        reason = self._why_infeasible(request, pool)
        if not reason or (request.need.exclusive and pool.fits(request.need, self._fulfils(request, pool)[0])):
            return False
        self.remove(job)
        self._denied(job, reason)
        return True

    def _start(
        self, job: Job, request: Request, pool: ResourcePool, found: ResourceSet, head: Job | None = None
    ) -> None:
        self.remove(job)
        pool.take(found)
        now = self._clock.time()
        expiration = now + request.duration if request.duration else pool.resources.expiration
        self._hold(job, found, expiration)
        if self.debug is not None:
            self.debug(f"alloc: {_name(job)}: {found.summary()}")
        self._allocated(job, Grant(found, now, expiration, head))

    def _note_estimate(self) -> None:
        """Annotate the head with its estimated start time. Remove this annotation from the previous head."""
        before, now = self._estimated, self._head
        if now is not None and now[0].id not in self._queue.entries:
            now = None
        self._estimated = now
        if before is not None and (now is None or now[0] is not before[0]):
            self._annotate(before[0], {"sched": {"t_estimate": None}})
        if now is not None and now != before:
            self._annotate(now[0], {"sched": {"t_estimate": now[1]}})

    # -- EASY

    def _backfill(self, pool: ResourcePool, head: Job, request: Request, begin: float, shadow: ResourcePool) -> bool:
        """Start jobs that do not delay the head. Return whether to try again.

        ``request`` is the head's. It can start at ``begin``, when the resources in ``shadow`` will be free.
        """
        time_left = begin - self._clock.time()
        # Cores that the head will not need. A backfilled job may keep these beyond the head's start.
        extra = shadow.free_cores - request.need.least_cores(1)
        blocked: set[tuple[str, bool]] = set()
        is_refused = is_changed = False
        for job, wanted in self._queue.backfill_candidates(head, self.depth, pool.free_cores, time_left, extra):
            if not pool.free_cores:
                return False
            is_short = 0 < wanted.duration <= time_left
            if (wanted.key, is_short) in blocked or (wanted.key, True) in blocked or self._refuse(job, wanted, pool):
                continue
            found = pool.find(wanted.need, self._wanted(wanted, pool))
            if found is None:
                blocked.add((wanted.key, True))
            elif is_short or self._leaves_room(shadow, request, found):
                self._start(job, wanted, pool, found, head)
                # A job that was skipped for picking the head's nodes may pick different ones now.
                is_changed = is_refused
            else:
                blocked.add((wanted.key, False))
                is_refused = True
        return is_changed

    def _leaves_room(self, shadow: ResourcePool, request: Request, found: ResourceSet) -> bool:
        """Whether the head can start on time while ``found`` is in use. If so, take ``found`` out of ``shadow``."""
        shadow.take(found)
        if shadow.fits(request.need, self._wanted(request, shadow)):
            return True
        shadow.give_back(found)
        return False

    def _estimate(self, pool: ResourcePool, request: Request) -> tuple[float, ResourcePool] | None:
        """The estimated start time of a request, and the resources that are free then.

        None if the request may have to wait for a job without time limit.
        """
        shadow = pool.copy()
        wanted = self._wanted(request, pool)
        begin: float | None = None
        # Counting cores is much cheaper than updating the shadow, so update it only once enough cores are free.
        missing = request.need.least_cores(pool.fewest_cores) - pool.free_cores
        ended: list[ResourceSet] = []
        for place, (end, job_id) in enumerate(self._ends):
            if end == math.inf or (begin is not None and end > begin):
                break
            resources = self._running[job_id][0]
            ended.append(resources)
            missing -= resources.count("core")
            is_last = place + 1 == len(self._ends) or self._ends[place + 1][0] > end
            if begin is None and missing <= 0 and is_last:
                shadow.give_back(*ended)
                ended = []
                if shadow.fits(request.need, wanted):
                    begin = max(end, self._clock.time())
        if begin is None:
            return None
        shadow.give_back(*ended)
        return begin, shadow

    # -- conservative backfill

    def _look_by_plan(self, pool: ResourcePool) -> bool:
        """Give each waiting job a reservation, and start those whose reservation begins now.

        Return whether to try again. That is necessary if a job has started after nodes were chosen for the
        reservations of other jobs: a new plan may choose other nodes for them.
        """
        self._forget_last_look()
        plan: Plan | None = None
        is_changed = False
        for job, request in self._queue.first(self.depth + 1):
            if request.key in self._unknown or self._refuse(job, request, pool) or self._is_closed(request, pool):
                continue
            if plan is None:
                found = pool.find(request.need, self._wanted(request, pool))
                if found is not None:
                    # No earlier job is waiting, so this job needs no plan.
                    self._start(job, request, pool, found)
                    continue
                running = [(end, self._running[job_id][0]) for end, job_id in self._ends]
                plan = Plan(pool, self._clock.time(), running)
            reserved = plan.reserve(request.need, self._fulfils(request, pool)[1], request.duration or math.inf)
            if reserved is None:
                if self._set_aside(request, pool):
                    break
                plan.restrict(self._open)
                continue
            begin, found = reserved
            if found is not None:
                self._start(job, request, pool, found, self._head and self._head[0])
                is_changed = is_changed or plan.is_chosen
            elif self._head is None:
                self._head = job, begin
            if self._head is not None and self._queue.fewest_cores > pool.free_cores:
                # Too few cores are free for any other job. The next pass makes a new plan.
                return False
        return is_changed
