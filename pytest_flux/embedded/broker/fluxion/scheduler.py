"""Fluxion's queues: which waiting jobs start, get a reservation, or are rejected.

Queues are independent: each has its own policy and its own reservations, and they interact only through nodes that
they share. Any change triggers one pass over every queue. A pass must not run more often than in Fluxion, because a
reservation changes the order in which the default match policy visits nodes.

* ``fcfs`` starts jobs in order until one does not fit.
* ``easy``, ``hybrid`` and ``conservative`` drop their reservations, and try the first ``depth`` jobs. The first few
  that do not fit get a reservation. A job for which none can be made, because it waits for a node that is down or for
  a job without a time limit, is *blocked*: it delays nobody, and is skipped until a job of its queue finishes or a
  node changes state.
"""

from __future__ import annotations

import errno
import math
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Iterator

from pytest_flux.embedded.broker.fluxion.matcher import Matcher
from pytest_flux.embedded.broker.fluxion.options import DEFAULT_QUEUE, MatchPolicy, QueuePolicy
from pytest_flux.embedded.broker.fluxion.timeline import Span, Timeline
from pytest_flux.embedded.broker.jobs.scheduler import Request, make_request
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.protocol.resource_set import Node, ResourceSet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.protocol.resource_pool import ResourcePool
    from pytest_flux.reactor.clock import Clock

END_OF_TIME = 9_223_372_036
"""The expiration of a job without a time limit in an instance without one: 2**63 nanoseconds."""

_PRESENT_TYPES = frozenset({"node", "slot", "core", "gpu"})
_KNOWN_TYPES = _PRESENT_TYPES | {"cluster", "rack", "socket", "ssd", "storage_node", "xor_slot"}
_UNKNOWN_TYPE = 'Value of "type" must be a resource type known to fluxion'
_UNSATISFIABLE = 'alloc denied due to type="unsatisfiable"'
_MATCH_ERROR = 'alloc denied due to type="match error"'
_MAX_CACHED = 256

_Key = tuple[int, int]
"""A job's place in its queue: its negated priority and its id."""


class Allocation(NamedTuple):
    """The resources of a job that starts. ``selection`` is ``immediate``, ``backfill`` or ``reserved``."""

    resources: ResourceSet
    selection: str

    def encode(self) -> dict[str, Any]:
        """Return the job's R (RFC 20)."""
        return self.resources.encode_for_job()

    def annotations(self) -> dict[str, Any]:
        """Return the annotations that replace those of the waiting job."""
        return {"sched": {"t_estimate": None, "selection_type": self.selection}}


class _Waiting:
    """A job in a queue. ``estimate`` is the start of its last reservation, or 0."""

    def __init__(self, job: Job, request: Request, queue: Queue) -> None:
        self.job, self.request, self.queue = job, request, queue
        self.key = -job.priority, job.id
        self.estimate = 0


class Queue:
    """The jobs of one queue. ``running`` is in the order of their starts."""

    def __init__(self, policy: QueuePolicy) -> None:
        self.policy = policy
        self.pending: list[_Key] = []
        self.blocked: set[_Key] = set()
        self.reserved: list[int] = []
        self.running: dict[int, None] = {}

    def unblock(self) -> None:
        """Consider the blocked jobs again."""
        if self.blocked:
            self.pending = sorted([*self.pending, *self.blocked])
            self.blocked.clear()


class FluxionScheduler:
    """A built-in scheduler for ``Alloc``, with the same callbacks as ``Scheduler``."""

    knows_parts = True

    def __init__(
        self,
        match_policy: MatchPolicy,
        queue_policies: dict[str, QueuePolicy],
        clock: Clock,
        allocated: Callable[[Job, Allocation], None],
        denied: Callable[[Job, str], None],
        annotate: Callable[[Job, dict[str, Any]], None],
    ) -> None:
        self.queues = {name: Queue(policy) for name, policy in queue_policies.items()}
        self.pool: ResourcePool | None = None
        self._match_policy = match_policy
        self._clock = clock
        self._allocated = allocated
        self._denied = denied
        self._annotate = annotate
        self._waiting: dict[int, _Waiting] = {}
        self._timeline = Timeline()
        self._is_due = False
        # The state of the pool when it was last read. The caches are by Request.key and Request.constraint_key.
        self._resources = ResourceSet()
        self._down: frozenset[int] = frozenset()
        self._end = END_OF_TIME
        self._matcher = Matcher(self._resources, match_policy)
        self._satisfiable: dict[str, bool] = {}
        self._eligible: dict[str, frozenset[int]] = {}

    @property
    def is_online(self) -> bool:
        """Whether the scheduler has resources."""
        return self.pool is not None

    @property
    def pending(self) -> int:
        """The number of waiting jobs. Fluxion receives all of them from the job manager."""
        return len(self._waiting)

    def __len__(self) -> int:
        return len(self._waiting)

    def __iter__(self) -> Iterator[Job]:
        return (waiting.job for waiting in sorted(self._waiting.values(), key=lambda waiting: waiting.key))

    # -- requests of the job manager

    def go_online(self, pool: ResourcePool) -> None:
        """Use these resources. The caller then restores the running jobs."""
        self.go_offline()
        self.pool = pool
        self._read_pool(pool)

    def go_offline(self) -> None:
        """Forget the resources and the running jobs."""
        self.pool = None
        self._timeline = Timeline()
        for queue in self.queues.values():
            queue.reserved.clear()
            queue.running.clear()

    def add(self, job: Job) -> None:
        """Queue a job, or reject it if Fluxion could not parse it."""
        queue = self.queues.get(job.queue or DEFAULT_QUEUE)
        try:
            request = _read_request(job.jobspec)
            if queue is None:
                raise ProtocolError(f"queue ({job.queue or DEFAULT_QUEUE}) doesn't exist")
        except ProtocolError as error:
            self._denied(job, str(error))
            return
        self._waiting[job.id] = waiting = _Waiting(job, request, queue)
        insort(queue.pending, waiting.key)
        self._is_due = True

    def remove(self, job: Job) -> None:
        """Remove a job from its queue, if it is waiting."""
        if job.id in self._waiting:
            self._dequeue(self._waiting[job.id])
            self._is_due = True

    def restore(self, job: Job) -> None:
        """Record a job that was already running when the scheduler was loaded. Raises ProtocolError."""
        if self.pool is None or job.R is None:
            return
        resources = ResourceSet.decode(job.R)
        missing = sorted(rank for rank in resources if rank not in self._resources)
        if missing:
            raise ProtocolError(f"allocation contains ranks not in resource pool: {missing}")
        end = int(job.R["execution"].get("expiration", 0)) or self._end
        self._hold(job, Span(0, end, resources.intersect(self._resources), is_exclusive=False), self.pool)

    def free(self, job: Job) -> None:
        """Release all resources of a job."""
        if job.id in self._timeline.spans:
            self.release(job, self._timeline.spans[job.id].resources, final=True)

    def release(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Release some nodes of a job. ``final`` means that the job keeps none."""
        if self.pool is None or job.id not in self._timeline.spans:
            return
        span = self._timeline.remove(job.id)
        self.pool.give_back(resources)
        if not final:
            self._timeline.add(job.id, span._replace(resources=span.resources.without(resources)))
        for queue in self.queues.values():
            if job.id in queue.running:
                queue.unblock()
                if final:
                    del queue.running[job.id]
        self._is_due = True

    def update_expiration(self, job: Job, expiration: float) -> None:
        """Do nothing: Fluxion keeps planning with the time limit that a job had at its start."""

    def check(self, jobspec: dict[str, Any]) -> None:
        """Raise FluxError ENODEV if the job could not run even in an idle instance, or ProtocolError."""
        try:
            if self.pool is None or self._is_satisfiable(_read_request(jobspec)):
                return
        except ProtocolError as error:
            if str(error) != _UNSATISFIABLE:
                raise ProtocolError(f"Internal match error: {error}") from None
        raise FluxError(errno.ENODEV, "Unsatisfiable request")

    # -- passes

    def schedule(self) -> None:
        """Run a pass over every queue if anything has changed. Queues take turns, one job at a time."""
        pool = self.pool
        if pool is None:
            return
        self._read_pool(pool)
        while self._is_due:
            self._is_due = False
            self._timeline.now = int(self._clock.time())
            turns = deque(self._pass(queue, pool) for queue in self.queues.values())
            while turns:
                turn = turns.popleft()
                if next(turn, False):
                    turns.append(turn)

    def _read_pool(self, pool: ResourcePool) -> None:
        """Notice nodes that were removed, drained or undrained, and a new expiration of the instance."""
        down, end = frozenset(pool.down()), int(pool.resources.expiration) or END_OF_TIME
        if pool.resources is not self._resources:
            self._resources = pool.resources
            self._matcher = Matcher(pool.resources, self._match_policy)
            self._satisfiable.clear()
            self._eligible.clear()
        elif (down, end) == (self._down, self._end):
            return
        self._down, self._end, self._is_due = down, end, True
        for queue in self.queues.values():
            queue.unblock()

    def _pass(self, queue: Queue, pool: ResourcePool) -> Iterator[bool]:
        """Schedule one queue. Yields True whenever the other queues may take a turn."""
        if queue.policy.name == "fcfs":
            while queue.pending and self._start_or_reject(self._waiting[queue.pending[0][1]], pool):
                pass
            return
        while queue.reserved:
            self._timeline.remove(queue.reserved.pop())
        place = tried = 0
        has_progressed = is_decided = False
        while place < len(queue.pending) and tried < queue.policy.depth:
            waiting = self._waiting[queue.pending[place][1]]
            if len(queue.reserved) < queue.policy.reservations:
                self._start_or_reserve(waiting, pool)
            elif not self._start_or_reject(waiting, pool):
                self._estimate(waiting, 0)
            has_left = waiting.job.id not in self._waiting
            has_progressed |= has_left
            is_decided = has_left or queue.reserved[-1:] == [waiting.job.id]
            tried += waiting.key not in queue.blocked
            place = bisect_left(queue.pending, (waiting.key[0], waiting.key[1] + 1))
            yield True
        # Jobs that started have made room for others within the depth. Fluxion only remembers the outcome for the
        # last job, so if that one keeps waiting, the others wait for the next event.
        self._is_due |= has_progressed and is_decided and place < len(queue.pending)

    def _start_or_reject(self, waiting: _Waiting, pool: ResourcePool) -> bool:
        """Start a job if it fits now, or reject it if it never will. Return whether it has left the queue."""
        request = waiting.request
        if request.duration > self._end - self._resources.starttime:
            self._reject(waiting, _MATCH_ERROR)
        elif self._lacks_nodes(request, count_down=True):
            self._reject(waiting, _UNSATISFIABLE)
        elif (found := self._match_now(request, pool)) is not None:
            self._start(waiting, found, pool)
        elif not self._is_satisfiable(request):
            self._reject(waiting, _UNSATISFIABLE)
        return waiting.job.id not in self._waiting

    def _start_or_reserve(self, waiting: _Waiting, pool: ResourcePool) -> None:
        """Start a job now, or reserve its resources at the earliest time, or block or reject it."""
        request = waiting.request
        if request.duration > self._end - self._resources.starttime:
            self._reject(waiting, _MATCH_ERROR)
            return
        if not self._lacks_nodes(request, count_down=False):
            if (found := self._match_now(request, pool)) is not None:
                self._start(waiting, found, pool)
                return
            if not self._is_satisfiable(request):
                self._reject(waiting, _UNSATISFIABLE)
                return
            if self._reserve(waiting, pool):
                return
        del waiting.queue.pending[bisect_left(waiting.queue.pending, waiting.key)]
        waiting.queue.blocked.add(waiting.key)
        self._estimate(waiting, 0)

    def _reserve(self, waiting: _Waiting, pool: ResourcePool) -> bool:
        request = waiting.request
        for begin in self._timeline.start_times(_cores_of(request) - pool.free_cores):
            if begin >= self._end:
                break
            if (found := self._match(request, begin)) is not None:
                self._timeline.add(waiting.job.id, self._span(request, begin, found))
                self._note(found)
                waiting.queue.reserved.append(waiting.job.id)
                self._estimate(waiting, begin)
                return True
        return False

    # -- matching

    def _lacks_nodes(self, request: Request, *, count_down: bool) -> bool:
        """Fluxion's quick check of the number of nodes, which is stricter than a match.

        It fails if fewer nodes are up than the job asks for. For a job with a constraint, it also discounts nodes
        that are held exclusively without a time limit and, unless ``count_down``, those that are down.
        """
        nnodes = request.need.nnodes
        if nnodes > len(self._resources) - len(self._down):
            return True
        if not nnodes or request.constraint is None:
            return False
        ranks = self._eligible_ranks(request) - (frozenset() if count_down else self._down)
        return nnodes > sum(not self._timeline.is_taken_until(rank, self._end) for rank in ranks)

    def _match_now(self, request: Request, pool: ResourcePool) -> ResourceSet | None:
        if _cores_of(request) > pool.free_cores or self._timeline.now >= self._end:
            return None
        return self._match(request, self._timeline.now)

    def _match(self, request: Request, begin: int) -> ResourceSet | None:
        end, eligible = self._end_of(request, begin), self._eligible_ranks(request)

        def free(rank: int, node: Node) -> tuple[int, int]:
            is_usable = rank in eligible and rank not in self._down
            return self._timeline.free(rank, node, begin, end) if is_usable else (0, 0)

        nodes = self._matcher.match(request.need, free)
        return None if nodes is None else ResourceSet(nodes, self._resources.properties)

    def _is_satisfiable(self, request: Request) -> bool:
        if len(self._satisfiable) >= _MAX_CACHED:
            self._satisfiable.clear()
        if request.key not in self._satisfiable:
            eligible = self._eligible_ranks(request)
            nodes = self._matcher.match(request.need, lambda rank, node: node[1:] if rank in eligible else (0, 0))
            self._satisfiable[request.key] = nodes is not None
        return self._satisfiable[request.key]

    def _eligible_ranks(self, request: Request) -> frozenset[int]:
        """Return the ranks that meet the job's constraint."""
        if len(self._eligible) >= _MAX_CACHED:
            self._eligible.clear()
        if request.constraint_key not in self._eligible:
            wanted = request.wanted(self._resources)
            ranks = self._resources if wanted is None else filter(wanted, self._resources)
            self._eligible[request.constraint_key] = frozenset(ranks)
        return self._eligible[request.constraint_key]

    def _end_of(self, request: Request, begin: int) -> int:
        return min(begin + math.ceil(request.duration), self._end) if request.duration else self._end

    def _span(self, request: Request, begin: int, resources: ResourceSet) -> Span:
        is_exclusive = request.need.exclusive or self._match_policy.is_exclusive
        return Span(begin, self._end_of(request, begin), resources, is_exclusive)

    def _note(self, resources: ResourceSet) -> None:
        now = self._timeline.now
        for rank in resources:
            cores, _ = self._timeline.free(rank, self._resources.nodes[rank], now, now + 1)
            self._matcher.note(rank, cores.bit_count())

    # -- decisions

    def _start(self, waiting: _Waiting, found: ResourceSet, pool: ResourcePool) -> None:
        selection = "reserved" if waiting.estimate else "backfill" if waiting.queue.reserved else "immediate"
        span = self._span(waiting.request, self._timeline.now, found)
        self._dequeue(waiting)
        self._hold(waiting.job, span._replace(begin=0), pool)
        self._allocated(waiting.job, Allocation(found.replace(starttime=span.begin, expiration=span.end), selection))

    def _hold(self, job: Job, span: Span, pool: ResourcePool) -> None:
        pool.take(span.resources)
        self._timeline.add(job.id, span)
        self._note(span.resources)
        if (queue := self.queues.get(job.queue or DEFAULT_QUEUE)) is not None:
            queue.running[job.id] = None

    def _reject(self, waiting: _Waiting, reason: str) -> None:
        self._dequeue(waiting)
        self._denied(waiting.job, reason)

    def _dequeue(self, waiting: _Waiting) -> None:
        queue = waiting.queue
        del self._waiting[waiting.job.id]
        if waiting.key in queue.blocked:
            queue.blocked.remove(waiting.key)
        else:
            del queue.pending[bisect_left(queue.pending, waiting.key)]
        if waiting.job.id in queue.reserved:
            queue.reserved.remove(waiting.job.id)
            self._timeline.remove(waiting.job.id)

    def _estimate(self, waiting: _Waiting, begin: int) -> None:
        """Annotate a job with the start of its reservation, or remove the annotation if ``begin`` is 0."""
        if begin != waiting.estimate:
            waiting.estimate = begin
            values = (float(begin), "reserved") if begin else (None, None)
            self._annotate(waiting.job, {"sched": dict(zip(("t_estimate", "selection_type"), values, strict=True))})


def _cores_of(request: Request) -> int:
    return request.need.nslots * request.need.cores_per_slot


def _read_request(jobspec: dict[str, Any]) -> Request:
    """Like ``make_request``, but raise ProtocolError with Fluxion's note for resource types that nodes lack."""
    types: set[str] = set()
    levels = [jobspec.get("resources")]
    while levels:
        level = levels.pop()
        for resource in level if isinstance(level, list) else ():
            if isinstance(resource, dict):
                types.add(str(resource.get("type")))
                levels.append(resource.get("with"))
    if not types <= _PRESENT_TYPES:
        raise ProtocolError(_UNSATISFIABLE if types <= _KNOWN_TYPES else _UNKNOWN_TYPE)
    request = make_request(jobspec)
    return request._replace(need=request.need.settled())
