"""Requests that wait for jobs to end: ``wait``, ``drain``, ``idle`` (flux-core's wait.c and drain.c)."""

from __future__ import annotations

import errno
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.jobs.job import JOBID_ANY
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import FLAG_WAITABLE, RUNNING
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.wait_status import describe_failure, exit_code

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.jobs.alloc import Alloc
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.embedded.broker.jobs.store import Batch


class Waits:
    """Answers requests that wait for jobs. Each waitable job is reported once, in the order in which the jobs end.

    ``zombies`` are waitable jobs that have ended, but have not been reported yet. ``departing`` are the ranks that
    have asked to be told when they are vacant, because they are about to leave.
    """

    def __init__(self, table: JobTable, batch: Batch, alloc: Alloc) -> None:
        self._table = table
        self._batch = batch
        self._alloc = alloc
        self.zombies: OrderedDict[int, Job] = OrderedDict()
        self._anybody: deque[Request] = deque()
        self._waiters = 0
        self._waitables = 0
        self._drains: list[Request] = []
        self._idles: list[Request] = []
        self._vacancies: dict[Request, set[int]] = {}
        self.departing: set[int] = set()
        self.on_departure: Callable[[], None] = lambda: None

    def activated(self, job: Job) -> None:
        """Called when a job has become active."""
        if job.flags & FLAG_WAITABLE:
            self._waitables += 1

    def retired(self, job: Job) -> None:
        """Called when a job has become inactive."""
        if job.flags & FLAG_WAITABLE:
            self._waitables -= 1
            if job.waiter is not None:
                races.hide_event(job.id, "clean", job.waiter.message)
                self._respond(job.waiter, job)
                job.waiter = None
                self._waiters -= 1
            elif self._anybody:
                races.hide_event(job.id, "clean", self._anybody[0].message)
                self._respond(self._anybody.popleft(), job)
            else:
                races.hide_event(job.id, "clean")
                self.zombies[job.id] = job
        self.check()

    def wait(self, request: Request, job_id: int) -> None:
        """Answer when a job has ended. For JOBID_ANY, that may be any job.

        FluxError ECHILD if there is no job to wait for.
        """
        if job_id in self.zombies:
            self._respond(request, self.zombies.pop(job_id))
        elif job_id not in (JOBID_ANY, -1):
            self._wait_for(request, job_id)
        elif self.zombies:
            self._respond(request, self.zombies.popitem(last=False)[1])
        elif len(self._anybody) + self._waiters < self._waitables:
            self._anybody.append(request)
        else:
            raise FluxError(errno.ECHILD, "there are no more waitable jobs")

    def _wait_for(self, request: Request, job_id: int) -> None:
        job = self._table.active.get(job_id)
        if job is None:
            raise FluxError(errno.ECHILD, "invalid job id, or job may be inactive and not waitable")
        if job.waiter is not None:
            raise FluxError(errno.ECHILD, "job id already has a waiter")
        if not job.flags & FLAG_WAITABLE:
            raise FluxError(errno.ECHILD, "job was not submitted with FLUX_JOB_WAITABLE")
        job.waiter = request
        self._waiters += 1

    @staticmethod
    def _respond(request: Request, job: Job) -> None:
        if job.ended_by_exception:
            text = f"Fatal exception type={job.exception_type} {job.exception_note}"
            request.respond({"id": job.id, "success": False, "errstr": text})
            return
        status = job.wait_status
        request.respond({"id": job.id, "success": exit_code(status) == 0, "errstr": describe_failure(status)})

    def requests(self) -> Iterator[Request]:
        """Yield the requests that are waiting."""
        yield from (*self._anybody, *self._drains, *self._idles, *self._vacancies)
        if self._waiters:
            yield from (job.waiter for job in self._table.active.values() if job.waiter is not None)

    def forget(self, is_gone: Callable[[Request], bool]) -> None:
        """Drop the requests of clients that have disconnected."""
        self._anybody = deque(request for request in self._anybody if not is_gone(request))
        self._drains = [request for request in self._drains if not is_gone(request)]
        self._idles = [request for request in self._idles if not is_gone(request)]
        self._vacancies = {request: ranks for request, ranks in self._vacancies.items() if not is_gone(request)}
        if not self._waiters:
            return
        for job in self._table.active.values():
            if job.waiter is not None and is_gone(job.waiter):
                job.waiter = None
                self._waiters -= 1

    def drain(self, request: Request) -> None:
        """Answer when no job is active."""
        self._drains.append(request)
        self.check()

    def idle(self, request: Request) -> None:
        """Answer when no job is running."""
        self._idles.append(request)
        self.check()

    def vacant(self, request: Request, ranks: set[int]) -> None:
        """Answer when no job is running on these ranks."""
        self._vacancies[request] = ranks
        self.departing.update(ranks)
        self.on_departure()
        self.check()

    def _check_vacancies(self) -> None:
        allocations = [job.R for job in self._table.active.values() if job.state & RUNNING]
        in_use = {rank for each in allocations if each is not None for rank in ResourceSet.decode(each)}
        for request, ranks in list(self._vacancies.items()):
            if ranks.isdisjoint(in_use):
                del self._vacancies[request]
                request.respond()

    def check(self) -> None:
        """Answer ``drain``, ``idle`` and ``vacant`` requests if their condition is true."""
        if self._vacancies:
            # Free ranks are not vacant if the scheduler is about to give them to the next job.
            self._alloc.after_next_pass(self._check_vacancies)
        if not self._drains and not self._idles:
            return
        if not self._table.active:
            answered, self._drains = self._drains, []
            for request in answered:
                self._batch.respond(request)
        if self._idles and not self._table.running and not self._alloc.counts()["alloc_pending"]:
            pending = sum(not job.state & RUNNING for job in self._table.active.values())
            answered, self._idles = self._idles, []
            for request in answered:
                self._batch.respond(request, {"pending": pending})
