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
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Iterator

from pytest_flux.embedded.broker.fluxion.formats import UNSATISFIABLE, Allocation, read_request
from pytest_flux.embedded.broker.fluxion.options import DEFAULT_QUEUE, MatchPolicy, QueuePolicy
from pytest_flux.embedded.broker.fluxion.planner import Planner
from pytest_flux.embedded.broker.fluxion.timeline import Span
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.resource_set import ResourceSet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.request import Request
    from pytest_flux.protocol.resource_pool import ResourcePool
    from pytest_flux.reactor.clock import Clock

_MATCH_ERROR = 'alloc denied due to type="match error"'

_Key = tuple[int, int]
"""A job's place in its queue: its negated priority and its id."""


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
        self._match_policy = match_policy
        self._clock = clock
        self._allocated = allocated
        self._denied = denied
        self._annotate = annotate
        self._waiting: dict[int, _Waiting] = {}
        self._planner: Planner | None = None
        self._is_due = False

    @property
    def pool(self) -> ResourcePool | None:
        """The resources, or None while the scheduler is offline."""
        return None if self._planner is None else self._planner.pool

    @property
    def is_online(self) -> bool:
        """Whether the scheduler has resources."""
        return self._planner is not None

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
        self._planner = Planner(pool, self._match_policy)
        self._reconsider_all()

    def go_offline(self) -> None:
        """Forget the resources and the running jobs."""
        self._planner = None
        for queue in self.queues.values():
            queue.reserved.clear()
            queue.running.clear()

    def add(self, job: Job) -> None:
        """Queue a job, or reject it if Fluxion could not parse it."""
        queue = self.queues.get(job.queue or DEFAULT_QUEUE)
        try:
            request = read_request(job.jobspec)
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
        planner = self._planner
        if planner is None or job.R is None:
            return
        resources = ResourceSet.decode(job.R)
        missing = sorted(rank for rank in resources if rank not in planner.resources)
        if missing:
            raise ProtocolError(f"allocation contains ranks not in resource pool: {missing}")
        end = int(job.R["execution"].get("expiration", 0)) or planner.timeline.horizon
        self._hold(job, Span(0, end, resources.intersect(planner.resources), is_exclusive=False), planner)

    def free(self, job: Job) -> None:
        """Release all resources of a job."""
        if self._planner is not None and (span := self._planner.timeline.spans.get(job.id)) is not None:
            self.release(job, span.resources, final=True)

    def release(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Release some nodes of a job. ``final`` means that the job keeps none."""
        if self._planner is None or job.id not in self._planner.timeline.spans:
            return
        self._planner.release(job.id, resources, final=final)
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
            if self._planner is None or self._planner.is_satisfiable(read_request(jobspec)):
                return
        except ProtocolError as error:
            if str(error) != UNSATISFIABLE:
                raise ProtocolError(f"Internal match error: {error}") from None
        raise FluxError(errno.ENODEV, "Unsatisfiable request")

    # -- passes

    def schedule(self) -> None:
        """Run a pass over every queue if anything has changed. Queues take turns, one job at a time."""
        planner = self._planner
        if planner is None:
            return
        if planner.refresh():
            self._reconsider_all()
        while self._is_due:
            self._is_due = False
            planner.timeline.now = int(self._clock.time())
            turns = deque(self._pass(queue, planner) for queue in self.queues.values())
            while turns:
                turn = turns.popleft()
                if next(turn, False):
                    turns.append(turn)

    def _reconsider_all(self) -> None:
        self._is_due = True
        for queue in self.queues.values():
            queue.unblock()

    def _pass(self, queue: Queue, planner: Planner) -> Iterator[bool]:
        """Schedule one queue. Yields True whenever the other queues may take a turn."""
        if queue.policy.name == "fcfs":
            while queue.pending and self._start_or_reject(self._waiting[queue.pending[0][1]], planner):
                pass
            return
        while queue.reserved:
            planner.timeline.remove(queue.reserved.pop())
        place = tried = 0
        has_progressed = is_decided = False
        while place < len(queue.pending) and tried < queue.policy.depth:
            waiting = self._waiting[queue.pending[place][1]]
            if len(queue.reserved) < queue.policy.reservations:
                self._start_or_reserve(waiting, planner)
            elif not self._start_or_reject(waiting, planner):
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

    def _start_or_reject(self, waiting: _Waiting, planner: Planner) -> bool:
        """Start a job if it fits now, or reject it if it never will. Return whether it has left the queue."""
        request = waiting.request
        if planner.is_too_long(request):
            self._reject(waiting, _MATCH_ERROR)
        elif planner.lacks_nodes(request, count_down=True):
            self._reject(waiting, UNSATISFIABLE)
        elif (span := planner.match_now(request)) is not None:
            self._start(waiting, span, planner)
        elif not planner.is_satisfiable(request):
            self._reject(waiting, UNSATISFIABLE)
        return waiting.job.id not in self._waiting

    def _start_or_reserve(self, waiting: _Waiting, planner: Planner) -> None:
        """Start a job now, or reserve its resources at the earliest time, or block or reject it."""
        request = waiting.request
        if planner.is_too_long(request):
            self._reject(waiting, _MATCH_ERROR)
        elif planner.lacks_nodes(request, count_down=False):
            self._block(waiting)
        elif (span := planner.match_now(request)) is not None:
            self._start(waiting, span, planner)
        elif not planner.is_satisfiable(request):
            self._reject(waiting, UNSATISFIABLE)
        elif (span := planner.match_later(request)) is not None:
            planner.add(waiting.job.id, span)
            waiting.queue.reserved.append(waiting.job.id)
            self._estimate(waiting, span.begin)
        else:
            self._block(waiting)

    # -- decisions

    def _block(self, waiting: _Waiting) -> None:
        del waiting.queue.pending[bisect_left(waiting.queue.pending, waiting.key)]
        waiting.queue.blocked.add(waiting.key)
        self._estimate(waiting, 0)

    def _start(self, waiting: _Waiting, span: Span, planner: Planner) -> None:
        selection = "reserved" if waiting.estimate else "backfill" if waiting.queue.reserved else "immediate"
        self._dequeue(waiting)
        self._hold(waiting.job, span._replace(begin=0), planner)
        resources = span.resources.replace(starttime=span.begin, expiration=span.end)
        self._allocated(waiting.job, Allocation(resources, selection))

    def _hold(self, job: Job, span: Span, planner: Planner) -> None:
        planner.add(job.id, span)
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
        if self._planner is not None and waiting.job.id in queue.reserved:
            queue.reserved.remove(waiting.job.id)
            self._planner.timeline.remove(waiting.job.id)

    def _estimate(self, waiting: _Waiting, begin: int) -> None:
        """Annotate a job with the start of its reservation, or remove the annotation if ``begin`` is 0."""
        if begin != waiting.estimate:
            waiting.estimate = begin
            values = (float(begin), "reserved") if begin else (None, None)
            self._annotate(waiting.job, {"sched": dict(zip(("t_estimate", "selection_type"), values, strict=True))})
