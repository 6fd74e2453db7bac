"""Fluxion's queues: which waiting jobs start, get a reservation, or are rejected.

Queues are independent: each has its own policy and its own reservations, and they interact only through nodes that
they share. Any change triggers one pass over every queue. A pass must not run more often than in Fluxion, because a
reservation changes the order in which the default match policy visits nodes.

* ``fcfs`` starts jobs in order until one does not fit.
* ``easy``, ``hybrid`` and ``conservative`` drop their reservations, and try the first ``depth`` jobs. The first few
  that do not fit get a reservation. A job for which none can be made, because it waits for a node that is down or for
  a job without a time limit, is *blocked*: it delays nobody, and is skipped until a job frees resources or a
  node changes state.

In a recovery all nodes are down, so Fluxion's ``fcfs`` rejects every job that asks for nodes. We block the saved jobs
instead, because the user has come to inspect them. New jobs pass them, and are rejected instead of waiting forever.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.fluxion.formats import UNSATISFIABLE, Allocation, read_request
from pytest_flux.embedded.broker.fluxion.options import DEFAULT_QUEUE, QueuePolicy
from pytest_flux.embedded.broker.fluxion.planner import Planner
from pytest_flux.embedded.broker.fluxion.timeline import Span
from pytest_flux.protocol.errors import ProtocolError

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.request import Request

_MATCH_ERROR = 'alloc denied due to type="match error"'

_Key = tuple[int, int]
"""A job's place in its queue: its negated priority and its id."""


class Waiting:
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


class Queues:
    """All queues, and their waiting jobs by id. ``is_due`` means that something has changed since the last pass."""

    def __init__(
        self,
        policies: dict[str, QueuePolicy],
        allocated: Callable[[Job, Allocation], None],
        denied: Callable[[Job, str], None],
        annotate: Callable[[Job, dict[str, Any]], None],
    ) -> None:
        self.by_name = {name: Queue(policy) for name, policy in policies.items()}
        virtual = {name: queue for queue in self.by_name.values() for name in queue.policy.virtual_queues}
        self._by_any_name = self.by_name | virtual
        self.waiting: dict[int, Waiting] = {}
        self.is_due = False
        self._allocated = allocated
        self._denied = denied
        self._annotate = annotate

    def add(self, job: Job) -> None:
        """Queue a job, or reject it if Fluxion could not parse it."""
        queue = self._by_any_name.get(job.queue or DEFAULT_QUEUE)
        try:
            request = read_request(job.jobspec)
            if queue is None:
                raise ProtocolError(f"queue ({job.queue or DEFAULT_QUEUE}) doesn't exist")
        except ProtocolError as error:
            self._denied(job, str(error))
            return
        self.waiting[job.id] = waiting = Waiting(job, request, queue)
        insort(queue.pending, waiting.key)
        self.is_due = True

    def remove(self, waiting: Waiting, planner: Planner | None) -> None:
        """Take a job out of its queue, and drop its reservation."""
        queue = waiting.queue
        del self.waiting[waiting.job.id]
        if waiting.key in queue.blocked:
            queue.blocked.remove(waiting.key)
        else:
            del queue.pending[bisect_left(queue.pending, waiting.key)]
        if planner is not None and waiting.job.id in queue.reserved:
            queue.reserved.remove(waiting.job.id)
            planner.timeline.remove(waiting.job.id)

    def hold(self, job: Job, span: Span, planner: Planner) -> None:
        """Record that a job runs on these resources."""
        planner.add(job.id, span)
        if (queue := self._by_any_name.get(job.queue or DEFAULT_QUEUE)) is not None:
            queue.running[job.id] = None

    # -- passes

    def run_pass(self, planner: Planner) -> None:
        """Schedule every queue once. Queues take turns, one job at a time."""
        self.is_due = False
        turns = deque(self._pass(queue, planner) for queue in self.by_name.values())
        while turns:
            turn = turns.popleft()
            if next(turn, False):
                turns.append(turn)

    def reconsider_all(self) -> None:
        """Make a pass due that includes the blocked jobs."""
        self.is_due = True
        for queue in self.by_name.values():
            queue.unblock()

    def _pass(self, queue: Queue, planner: Planner) -> Iterator[bool]:
        """Schedule one queue. Yields True whenever the other queues may take a turn."""
        if queue.policy.name == "fcfs":
            while queue.pending and self._start_or_reject(self.waiting[queue.pending[0][1]], planner):
                pass
            return
        while queue.reserved:
            planner.timeline.remove(queue.reserved.pop())
        place = tried = 0
        has_progressed = is_decided = False
        while place < len(queue.pending) and tried < queue.policy.depth:
            waiting = self.waiting[queue.pending[place][1]]
            if len(queue.reserved) < queue.policy.reservations:
                self._start_or_reserve(waiting, planner)
            elif not self._start_or_reject(waiting, planner):
                self._estimate(waiting, 0)
            has_left = waiting.job.id not in self.waiting
            has_progressed |= has_left
            is_decided = has_left or queue.reserved[-1:] == [waiting.job.id]
            tried += waiting.key not in queue.blocked
            place = bisect_left(queue.pending, (waiting.key[0], waiting.key[1] + 1))
            yield True
        # Jobs that started have made room for others within the depth. Fluxion only remembers the outcome for the
        # last job, so if that one keeps waiting, the others wait for the next event.
        self.is_due |= has_progressed and is_decided and place < len(queue.pending)

    def _start_or_reject(self, waiting: Waiting, planner: Planner) -> bool:
        """Start a job if it fits now, or reject it if it never will. Return whether the next job may be tried."""
        request = waiting.request
        if waiting.job.is_recovered and _stays_pending(waiting, planner):
            self._block(waiting)
            return True
        if planner.is_too_long(request):
            self._reject(waiting, _MATCH_ERROR, planner)
        elif planner.lacks_nodes(request, count_down=True):
            self._reject(waiting, UNSATISFIABLE, planner)
        elif (span := planner.match_now(request)) is not None:
            self._start(waiting, span, planner)
        elif not planner.is_satisfiable(request):
            self._reject(waiting, UNSATISFIABLE, planner)
        return waiting.job.id not in self.waiting

    def _start_or_reserve(self, waiting: Waiting, planner: Planner) -> None:
        """Start a job now, or reserve its resources at the earliest time, or block or reject it."""
        request = waiting.request
        if planner.is_too_long(request):
            self._reject(waiting, _MATCH_ERROR, planner)
        elif planner.lacks_nodes(request, count_down=False):
            self._block(waiting)
        elif (span := planner.match_now(request)) is not None:
            self._start(waiting, span, planner)
        elif not planner.is_satisfiable(request):
            self._reject(waiting, UNSATISFIABLE, planner)
        elif (span := planner.match_later(request)) is not None:
            planner.add(waiting.job.id, span)
            waiting.queue.reserved.append(waiting.job.id)
            self._estimate(waiting, span.begin)
        else:
            self._block(waiting)

    # -- decisions

    def _block(self, waiting: Waiting) -> None:
        del waiting.queue.pending[bisect_left(waiting.queue.pending, waiting.key)]
        waiting.queue.blocked.add(waiting.key)
        self._estimate(waiting, 0)

    def _start(self, waiting: Waiting, span: Span, planner: Planner) -> None:
        if waiting.estimate:
            selection = "reserved"
        elif waiting.queue.reserved:
            selection = "backfill"
        else:
            selection = "immediate"
        self.remove(waiting, planner)
        self.hold(waiting.job, span._replace(begin=0), planner)
        resources = span.resources.replace(starttime=span.begin, expiration=span.end)
        self._allocated(waiting.job, Allocation(resources, selection))

    def _reject(self, waiting: Waiting, reason: str, planner: Planner) -> None:
        self.remove(waiting, planner)
        self._denied(waiting.job, reason)

    def _estimate(self, waiting: Waiting, begin: int) -> None:
        """Annotate a job with the start of its reservation, or remove the annotation if ``begin`` is 0."""
        if begin != waiting.estimate:
            waiting.estimate = begin
            values = (float(begin), "reserved") if begin else (None, None)
            self._annotate(waiting.job, {"sched": dict(zip(("t_estimate", "selection_type"), values, strict=True))})


def _stays_pending(recovered: Waiting, planner: Planner) -> bool:
    """Whether a saved job only lacks nodes that are down, or is behind such a job and so would not be tried."""
    if recovered.queue.blocked:
        return True
    return planner.lacks_nodes(recovered.request, count_down=True) and planner.is_satisfiable(recovered.request)
