"""The job manager's side of an external scheduler module (RFC 27; flux-core's alloc.c).

Users write such modules: Python classes derived from ``flux.scheduler.Scheduler``, or any other program that provides
the service ``sched``. The module asks which jobs hold resources (``job-manager.sched-hello``), and reports that it is
ready (``job-manager.sched-ready``). From then on, it gets a request ``sched.alloc`` for each waiting job, and answers
when it has decided. If no scheduler is loaded at all, ``SchedulerModule`` keeps the waiting jobs.

What must stay true:

* All ``sched.alloc`` requests have the matchtag 0, and the answers contain the job's id. So there must be at most one
  open request for a job: a cancelled request stays open until the module has answered it, and only then a new
  request for the job may be sent.
* If an allocation arrives for a job that no longer needs it, the resources are released.
* Changes are sent once for each round of the reactor (``schedule``), in the order that flux-core has: new priorities,
  cancellations, requests.
* An error instead of an answer means that the scheduler has ended. Its jobs then wait for the next scheduler.
"""

from __future__ import annotations

import errno
import os
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.message import (
    FLAG_NORESPONSE,
    NODEID_ANY,
    REQUEST,
    ROLE_LOCAL,
    ROLE_OWNER,
    Message,
    encode_json,
    random_uuid,
)
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.job import Job

_SUCCESS, _ANNOTATE, _DENY, _CANCEL = range(4)
"""The types of answers to ``sched.alloc`` (RFC 27, "Alloc")."""


def _turn(job: Job) -> tuple[int, int]:
    """The key by which waiting jobs are sorted."""
    return -job.priority, job.id


def _object(answer: dict[str, Any], name: str) -> dict[str, Any]:
    value = answer.get(name)
    if not isinstance(value, dict):
        raise ProtocolError(f"'{name}' is not an object")
    return value


class SchedulerModule:
    """An external scheduler. ``requested`` is called for each job that is sent to the scheduler.

    The other callbacks are called for the scheduler's decisions.
    """

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        allocated: Callable[[Job, dict[str, Any], dict[str, Any]], None],
        denied: Callable[[Job, str], None],
        annotate: Callable[[Job, dict[str, Any]], None],
        requested: Callable[[Job], None],
    ) -> None:
        self._router = router
        self._log = log
        self._allocated = allocated
        self._denied = denied
        self._annotate = annotate
        self._requested = requested
        self._uuid = random_uuid()
        self._sender = ""
        self._limit = 0
        self._order: list[tuple[int, int]] = []
        self._queued: dict[int, tuple[tuple[int, int], Job]] = {}
        self._asked: dict[int, Job] = {}
        # ``_withdrawn`` has the jobs whose request was cancelled, but has no final answer yet. ``_untold`` has the
        # jobs whose cancellation must still be sent.
        self._withdrawn: set[int] = set()
        self._untold: list[int] = []
        router.routes[self._uuid] = self._receive

    @property
    def is_online(self) -> bool:
        """Whether a module is scheduling jobs."""
        return bool(self._sender)

    @property
    def pending(self) -> int:
        """The number of requests that the module has not answered yet."""
        return len(self._asked)

    def __len__(self) -> int:
        return len(self._order) + len(self._asked)

    def __iter__(self) -> Iterator[Job]:
        return iter(sorted([*self._asked.values(), *(job for _, job in self._queued.values())], key=_turn))

    # -- the module

    def begin(self, sender: str, limit: int) -> None:
        """Start to send jobs to the module ``sender``: at most ``limit`` at a time, or all if that is 0."""
        self._sender, self._limit = sender, limit
        self._log.write(LOG_DEBUG, f"scheduler: ready {'limited' if limit else 'unlimited'}", "job-manager")

    def disconnected(self, sender: str) -> None:
        """Called when the client ``sender`` has disconnected. If it was the scheduler, it gets no more jobs."""
        if sender == self._sender:
            self._stop("disconnect", 0)

    def _stop(self, reason: str, errnum: int) -> None:
        if not self._sender:
            return
        self._log.write(LOG_DEBUG, f"alloc: stop due to {reason}: {os.strerror(errnum)}", "job-manager")
        self._sender = ""
        self._withdrawn.clear()
        self._untold.clear()
        for job in list(self._asked.values()):
            self._requeue(job)

    def close(self) -> None:
        """Send no more requests, and ignore answers."""
        self._sender = ""
        del self._router.routes[self._uuid]

    # -- jobs

    def add(self, job: Job) -> None:
        """Add a job that waits for resources."""
        key = _turn(job)
        self._queued[job.id] = key, job
        insort(self._order, key)

    def remove(self, job: Job) -> None:
        """Remove a job that no longer waits."""
        if job.id in self._asked:
            del self._asked[job.id]
            self._withdrawn.add(job.id)
            self._untold.append(job.id)
        elif job.id in self._queued:
            key, _ = self._queued.pop(job.id)
            del self._order[bisect_left(self._order, key)]

    def free(self, job: Job) -> None:
        """Release the resources of a job."""
        if job.R is not None:
            self._free(job.id, job.R)

    def release(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Release some of a job's resources. ``final`` means that the job keeps none."""
        self._free(job.id, resources.encode(), final=final)

    def schedule(self) -> None:
        """Send the module all changes that it has not received yet."""
        if not self._sender:
            return
        untold, self._untold = [job_id for job_id in self._untold if job_id in self._withdrawn], []
        waiting = [[job_id, self._queued[job_id][1].priority] for job_id in untold if job_id in self._queued]
        if waiting:
            self._send("prioritize", {"jobs": waiting}, FLAG_NORESPONSE)
        for job_id in untold:
            self._send("cancel", {"id": job_id}, FLAG_NORESPONSE)
        position = 0
        # If the module has ended, the first request fails. This clears ``_sender``, and so ends the loop.
        while self._sender and position < len(self._order) and self._has_room():
            job_id = self._order[position][1]
            if job_id in self._withdrawn:
                position += 1
            else:
                del self._order[position]
                self._ask(self._queued.pop(job_id)[1])
        if self._limit:
            self._displace()

    def _has_room(self) -> bool:
        return not self._limit or len(self._asked) + len(self._withdrawn) < self._limit

    def _ask(self, job: Job) -> None:
        self._asked[job.id] = job
        request = {"id": job.id, "priority": job.priority, "userid": job.userid, "t_submit": job.t_submit}
        self._send("alloc", {**request, "jobspec": job.jobspec})
        self._requested(job)

    def _displace(self) -> None:
        """Make room for waiting jobs: cancel requests for jobs that come after the waiting ones in the queue."""
        last = sorted(self._asked.values(), key=_turn, reverse=True)
        # Each cancelled request that is still open will make room for one waiting job. Skip that number of waiting
        # jobs.
        first = self._order[len(self._withdrawn) :]
        for job in [job for job, key in zip(last, first, strict=False) if key < _turn(job)]:
            self._withdrawn.add(job.id)
            self._requeue(job)
            self._send("cancel", {"id": job.id}, FLAG_NORESPONSE)

    def _requeue(self, job: Job) -> None:
        del self._asked[job.id]
        self.add(job)
        if job.annotations and "sched" in job.annotations:
            self._annotate(job, {"sched": None})

    # -- messages

    def _send(self, method: str, payload: dict[str, Any], flags: int = 0) -> None:
        self._router.request(
            Message(
                REQUEST,
                f"sched.{method}",
                encode_json(payload),
                flags=flags,
                userid=os.getuid(),
                rolemask=ROLE_OWNER | ROLE_LOCAL,
                aux1=NODEID_ANY,
                routes=[self._uuid],
            )
        )

    def _free(self, job_id: int, resources: dict[str, Any], *, final: bool = True) -> None:
        if self._sender:
            self._send("free", {"id": job_id, "R": resources, "final": final})

    def _receive(self, message: Message) -> None:
        """Process an answer to ``sched.alloc``. An error means that the scheduler has ended."""
        if message.errnum:
            self._stop("alloc response error", message.errnum)
            return
        try:
            answer = message.json()
            job_id, kind = answer["id"], answer["type"]
            self._decide(job_id, kind, answer)
        except (ProtocolError, KeyError, TypeError) as error:
            self._log.write(LOG_ERR, f"sched.alloc-response: protocol error: {error!r}", "job-manager")
            self._stop("alloc response error", errno.EPROTO)
        self.schedule()

    def _decide(self, job_id: int, kind: int, answer: dict[str, Any]) -> None:
        job = self._asked.get(job_id)
        if kind == _ANNOTATE:
            if job is not None:
                self._annotate(job, _object(answer, "annotations"))
            return
        self._withdrawn.discard(job_id)
        if kind == _SUCCESS:
            resources = _object(answer, "R")
            ResourceSet.decode(resources)
            resources.pop("scheduling", None)
            if job is None:
                self._free(job_id, resources)
                return
            del self._asked[job_id]
            self._allocated(job, resources, _object(answer, "annotations") if "annotations" in answer else {})
        elif job is None:
            return
        elif kind == _DENY:
            del self._asked[job_id]
            self._denied(job, str(answer.get("note") or ""))
        elif kind == _CANCEL:
            self._requeue(job)
        else:
            raise ProtocolError("unknown response type", f"{f58(job_id)}: {kind}")
