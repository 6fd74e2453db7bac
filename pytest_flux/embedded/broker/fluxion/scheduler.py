"""Fluxion as the job manager sees it: passes its requests on to the queues and the planner."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.fluxion.formats import UNSATISFIABLE, Allocation, read_request
from pytest_flux.embedded.broker.fluxion.options import MatchPolicy, QueuePolicy
from pytest_flux.embedded.broker.fluxion.planner import Planner
from pytest_flux.embedded.broker.fluxion.queues import Queues
from pytest_flux.embedded.broker.fluxion.timeline import Span
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.resource_pool import ResourcePool
    from pytest_flux.reactor.clock import Clock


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
        self._queues = Queues(queue_policies, allocated, denied, annotate)
        self.queues = self._queues.by_name
        self._match_policy = match_policy
        self.match_policy_name = match_policy.name
        self._clock = clock
        self._planner: Planner | None = None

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
        return len(self._queues.waiting)

    def __len__(self) -> int:
        return len(self._queues.waiting)

    def __iter__(self) -> Iterator[Job]:
        return (each.job for each in sorted(self._queues.waiting.values(), key=lambda each: each.key))

    def go_online(self, pool: ResourcePool) -> None:
        """Use these resources. The caller then restores the running jobs."""
        self.go_offline()
        self._planner = Planner(pool, self._match_policy)
        self._queues.reconsider_all()

    def go_offline(self) -> None:
        """Forget the resources and the running jobs."""
        self._planner = None
        for queue in self.queues.values():
            queue.reserved.clear()
            queue.running.clear()

    def add(self, job: Job) -> None:
        """Queue a job, or reject it if Fluxion could not parse it."""
        self._queues.add(job)

    def remove(self, job: Job) -> None:
        """Remove a job from its queue, if it is waiting."""
        if job.id in self._queues.waiting:
            self._queues.remove(self._queues.waiting[job.id], self._planner)
            self._queues.is_due = True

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
        self._queues.hold(job, Span(0, end, resources.intersect(planner.resources), is_exclusive=False), planner)

    def free(self, job: Job) -> None:
        """Release all resources of a job."""
        if self._planner is not None and (span := self._planner.timeline.spans.get(job.id)) is not None:
            self.release(job, span.resources, final=True)

    def release(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Release some nodes of a job. ``final`` means that the job keeps none."""
        if self._planner is None or job.id not in self._planner.timeline.spans:
            return
        self._planner.release(job.id, resources, final=final)
        unblocks_all = site_environ.has(changes.FLUXION_UNBLOCKS_ALL_QUEUES)
        for queue in self.queues.values():
            if unblocks_all or job.id in queue.running:
                queue.unblock()
            if final:
                queue.running.pop(job.id, None)
        self._queues.is_due = True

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

    def schedule(self) -> None:
        """Run a pass over every queue if anything has changed."""
        planner = self._planner
        if planner is None:
            return
        if planner.refresh():
            self._queues.reconsider_all()
        while self._queues.is_due:
            planner.timeline.now = int(self._clock.time())
            self._queues.run_pass(planner)
