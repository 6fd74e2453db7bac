"""The connection between the job manager and its scheduler (RFC 27; flux-core's alloc.c)."""

from __future__ import annotations

import errno
import json
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.jobs.events import Events, merge_annotations
from pytest_flux.embedded.broker.jobs.resource_pool import ResourcePool
from pytest_flux.embedded.broker.jobs.scheduler import EXPLAIN, Scheduler
from pytest_flux.embedded.broker.jobs.scheduler_module import SchedulerModule
from pytest_flux.embedded.broker.jobs.store import encode_value
from pytest_flux.embedded.broker.jobs.window import Window
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_state import FLAG_DEBUG, PRIORITY_MIN, SCHED
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.schedulers import QMANAGER

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.housekeeping import Housekeeping
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.embedded.broker.jobs.queues import Queues
    from pytest_flux.embedded.broker.jobs.scheduler_types import AnyScheduler, BuiltinScheduler, Granted
    from pytest_flux.embedded.broker.jobs.state_wait import StateWait
    from pytest_flux.embedded.broker.jobs.store import Batch
    from pytest_flux.reactor.reactor import Reactor

_encode = json.JSONEncoder(ensure_ascii=False).encode

_FEW_RUNNING = 64
"""With up to this many running jobs, the start times of waiting jobs are estimated after every pass."""

_FORECAST_PAUSE = 0.001
"""With more, the estimates follow after this many real seconds for each running job."""


class Alloc:
    """The jobs in SCHED, and the scheduler that allocates resources to them.

    ``scheduler`` is sched-simple. ``builtin`` is the built-in scheduler in use: that one, or the one that imitates
    Fluxion, which is created from ``wiring``. While neither is loaded, jobs are sent to the user's scheduler through
    ``module``.
    """

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        log: BrokerLog,
        table: JobTable,
        events: Events,
        batch: Batch,
        queues: Queues,
    ) -> None:
        self._reactor = reactor
        self._table = table
        self._events = events
        self._batch = batch
        self._queues = queues
        self.wiring = reactor.clock, self._allocated, self._denied, self._annotate
        self.scheduler = Scheduler(*self.wiring)
        self.builtin: BuiltinScheduler = self.scheduler
        self.module = SchedulerModule(router, log, self._grant, self._denied, self._annotate, self._requested)
        self._current: AnyScheduler = self.module
        self._window = Window(self.scheduler, self._annotate)
        self.housekeeping: Housekeeping | None = None
        self.queue_wait: StateWait | None = None
        self._is_planned = self._is_forecast_planned = False
        self._after_pass: set[Callable[[], None]] = set()
        self._is_deferred = False

    @property
    def is_online(self) -> bool:
        """Whether there is a scheduler that has resources."""
        return self._current.is_online

    def go_online(self, pool: ResourcePool) -> None:
        """Let the built-in scheduler use the resources of ``pool``. Jobs that hold resources keep them."""
        self.builtin.go_online(pool)
        self._use(self.builtin)
        for job, clean in self.hello(partial_ok=self.builtin.knows_parts):
            try:
                self.builtin.restore(job)
                if clean:
                    self.builtin.release(job, clean, final=False)
            except ProtocolError as error:
                # The pool lacks resources that the job holds. This is an error if the job is running, but not if the
                # job is only in housekeeping.
                if not job.free_posted:
                    self._events.raise_exception(job, "scheduler-restart", 0, str(error))
        self.plan()

    def go_offline(self) -> None:
        """Stop the built-in scheduler. Jobs keep their resources."""
        self._is_deferred = False
        self._use(self.module)
        self.builtin.go_offline()

    def begin(self, sender: str, limit: int) -> int:
        """Let the scheduler module that sends messages as ``sender`` take over. Return the number of waiting jobs.

        ``limit`` is the number of jobs that the module considers at a time; 0 means all. FluxError EEXIST if the
        built-in scheduler is loaded.
        """
        if self._current is not self.module:
            raise FluxError(
                errno.EEXIST, f"the module {'sched-simple' if self.builtin is self.scheduler else QMANAGER} is loaded"
            )
        self.module.begin(sender, limit)
        self.plan()
        return len(self.module)

    def _use(self, scheduler: AnyScheduler) -> None:
        if scheduler is self._current:
            return
        waiting = list(self._current)
        # Remove jobs from the end of the list: this is fast even for 100,000 jobs.
        for job in reversed(waiting):
            self._current.remove(job)
            self._clear(job)
        self._current = scheduler
        for job in waiting:
            self._add(job)

    def holders(self) -> list[Job]:
        """Return the jobs that hold resources."""
        return [job for job in self._table.active.values() if job.has_resources and not job.free_posted]

    def hello(self, *, partial_ok: bool) -> Iterator[tuple[Job, ResourceSet]]:
        """Tell a new scheduler which jobs hold resources. Yield each job, and the resources that it has released.

        If ``partial_ok`` is False, the scheduler does not support jobs that have released only a part of their
        resources. Then release the remaining resources of such jobs, too, and do not yield these jobs.
        """
        for job in self.holders():
            yield job, ResourceSet()
        if self.housekeeping is None:
            return
        for job, clean in self.housekeeping.unclean():
            if clean and not partial_ok:
                self.housekeeping.give_up(job)
            else:
                yield job, clean

    def enqueue(self, job: Job) -> None:
        """Add a job in SCHED to the queue, unless it is held, its queue is stopped, or the site delays it."""
        if job.state != SCHED or job.is_queued:
            return
        if self.queue_wait is not None and self.queue_wait.delays(job):
            return
        if job.priority != PRIORITY_MIN and self._queues.is_started(job.queue):
            job.is_queued = True
            self._add(job)
            self.plan()

    def _add(self, job: Job) -> None:
        self._current.add(job)
        if job.is_queued and self._current is self.builtin:
            self._requested(job)

    def dequeue(self, job: Job) -> None:
        """Remove a job from the queue, if it is there."""
        if self.queue_wait is not None and job.state > SCHED:
            self.queue_wait.forget(job)
        if job.is_queued:
            job.is_queued = False
            self._current.remove(job)
            self._clear(job)
            self.plan()

    def free(self, job: Job) -> None:
        """Return a job's resources to the scheduler, after housekeeping."""
        if self.housekeeping is None or not self.housekeeping.start(job):
            self._current.free(job)
            self.plan()

    def release(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Return some of a job's resources to the scheduler. ``final`` means that the job keeps none."""
        self._current.release(job, resources, final=final)
        self.plan()

    def update_expiration(self, job: Job, expiration: float) -> None:
        """Apply a new time limit of a running job. This may allow a waiting job to start."""
        self.builtin.update_expiration(job, expiration)
        self.plan()

    def plan(self) -> None:
        """Run the scheduler once, at the end of this round of the reactor."""
        if not self._is_planned:
            self._is_planned = True
            self._reactor.call_soon(lambda: races.delay(races.steps.SCHEDULE, 0, self._schedule))

    def after_next_pass(self, callback: Callable[[], None]) -> None:
        """Plan a pass of the scheduler, and call back directly after it."""
        self._after_pass.add(callback)
        self.plan()

    def _schedule(self) -> None:
        self._is_planned = False
        if not self._is_deferred:
            self._current.schedule()
            if self.scheduler.flags & EXPLAIN:
                self._window.explain()
            elif self.scheduler.running <= _FEW_RUNNING:
                self._forecast()
            elif not self._is_forecast_planned:
                # A forecast looks at every running job. Like flux-core, make one for many passes.
                self._is_forecast_planned = True
                self._reactor.call_later(self.scheduler.running * _FORECAST_PAUSE, self._forecast_as_planned)
        while self._after_pass:
            self._after_pass.pop()()

    def _forecast_as_planned(self) -> None:
        self._is_forecast_planned = False
        self._forecast()

    def _forecast(self) -> None:
        if self._current is self.scheduler and self.scheduler.policy == "fcfs":
            self._window.forecast()

    def defer(self, *, deferred: bool) -> None:
        """Suspend the built-in scheduler, or resume it."""
        self._is_deferred = deferred
        self.plan()

    def waiting(self) -> list[Job]:
        """The jobs that wait for resources, in the order in which they are considered."""
        return list(self._current)

    def counts(self) -> dict[str, int]:
        """Return the answer to ``job-manager.alloc-query``."""
        pending = self._current.pending
        return {
            "queue_length": len(self._current) - pending,
            "alloc_pending": pending,
            "running": self._table.running,
        }

    def allocated(self) -> ResourceSet:
        """All resources that jobs hold, or that are in housekeeping. FluxError if a scheduler has given one twice."""
        held = ResourceSet()
        for job in self.holders():
            if job.R is not None:
                resources = ResourceSet.decode(job.R)
                if resources.intersect(held):
                    raise FluxError(errno.EINVAL, f"{f58(job.id)}: duplicate allocation")
                held = held.union(resources)
        if self.housekeeping is None:
            return held
        cleaned = self.housekeeping.allocated()
        if cleaned.intersect(held):
            raise FluxError(errno.EINVAL, "duplicate housekeeping allocation")
        return held.union(cleaned)

    # -- answers from the scheduler

    def _requested(self, job: Job) -> None:
        if job.flags & FLAG_DEBUG:
            self._events.post(job, "debug.alloc-request")

    def _allocated(self, job: Job, grant: Granted) -> None:
        resources = grant.encode()
        # Write R with blanks, as flux-core's scheduler does, because `flux job info --base` shows the text unchanged.
        text = _encode(resources).encode("utf-8", "surrogatepass")
        self._batch.put_of_job(job.id, "R", text)
        if resources.pop("scheduling", None) is not None:
            text = encode_value(resources)
        self._grant(job, resources, grant.annotations(), text)

    def _grant(
        self, job: Job, resources: dict[str, Any], annotations: dict[str, Any], text: bytes | None = None
    ) -> None:
        """Allocate resources to a job, after the resources were written to the KVS as R."""
        job.set_resources(resources, text)
        # Annotate the job before it leaves the queue: otherwise the event for the annotation would queue it again.
        if annotations:
            self._annotate(job, annotations)
        job.is_queued = False
        self._events.post(job, "alloc", {"annotations": job.annotations} if job.annotations else None)

    def _denied(self, job: Job, note: str) -> None:
        self._clear(job)
        job.is_queued = False
        self._events.raise_exception(job, "alloc", 0, note)

    def _annotate(self, job: Job, annotations: dict[str, Any]) -> None:
        merge_annotations(job, annotations)
        self._events.post(job, "annotations", {"annotations": job.annotations}, commit=False)

    def _clear(self, job: Job) -> None:
        if job.annotations and "sched" in job.annotations:
            self._annotate(job, {"sched": None})
