"""Change the jobspec of a submitted job (flux-core's update.c and plugins/update-*.c).

The scheduler can refuse two changes: a new queue, if the queue's resources can never be sufficient for the job, and a
new time limit of a running job.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from copy import deepcopy
from math import inf
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.jobs.event_limits import check_context
from pytest_flux.embedded.broker.jobs.pipeline import check_lifetime, check_limits
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58_for
from pytest_flux.protocol.job_state import CLEANUP, RUN, RUNNING
from pytest_flux.protocol.jobspec import set_path, system_attributes
from pytest_flux.protocol.message import ROLE_WATCHED
from pytest_flux.protocol.stdlog import LOG_INFO

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.jobs.events import Events
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.embedded.broker.jobs.queues import Queues
    from pytest_flux.embedded.broker.resource.inventory import Inventory
    from pytest_flux.protocol.jobtap import Jobtap
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.clock import Clock

_DURATION = "attributes.system.duration"
_QUEUE = "attributes.system.queue"
_BANK = "attributes.system.bank"
_CONSTRAINTS = "attributes.system.constraints"


def _refuse(text: str) -> FluxError:
    return FluxError(errno.EINVAL, text)


def _difference(before: float, now: float) -> float:
    """The difference between two end times of a job. It is infinite if one of them is 0, which means no end."""
    if not before:
        return -inf
    return now - before if now else inf


def check_updates(updates: object) -> None:
    """Raise FluxError EINVAL if updates are malformed, whatever their job."""
    if not isinstance(updates, dict):
        raise _refuse("jobspec update must be a JSON object")
    for path in updates:
        if path.split(".")[0] not in ("attributes", "resources", "tasks"):
            raise _refuse(f"{path[:80]} is not a valid jobspec update key")
    check_context(updates)


class Update:
    """Changes the duration, the queue and the bank of jobs. Other parts of a jobspec cannot be changed."""

    def __init__(
        self,
        config: dict[str, Any],
        clock: Clock,
        router: Router,
        log: BrokerLog,
        table: JobTable,
        events: Events,
        queues: Queues,
        jobtap: Jobtap,
    ) -> None:
        self._config = config
        self._clock = clock
        self._router = router
        self._log = log
        self._table = table
        self._events = events
        self._queues = queues
        self._jobtap = jobtap
        self.instance_end = 0.0
        # Set if the site has banks. Gets the job, the updates and the new jobspec, and raises FluxError to refuse.
        self.check_banks: Callable[[Job, dict[str, Any], dict[str, Any]], None] | None = None

    def follow(self, inventory: Inventory) -> None:
        """Keep ``instance_end`` equal to the end time of the instance's resources from now on; 0 means no end."""
        self.instance_end = inventory.resources.expiration
        inventory.expires = self._instance_ends

    def _instance_ends(self, now: float) -> None:
        """Apply a new end time of the instance's resources to running jobs without a duration."""
        before, self.instance_end = self.instance_end, now
        if before == now:
            return
        change = f"from {before:.2f} to {now:.2f} ({_difference(before, now):+.6g})"
        self._log.write(LOG_INFO, f"resource expiration updated {change}", "job-manager")
        for job in list(self._table.active.values()):
            if job.R is None or job.state != RUN or system_attributes(job.jobspec).get("duration"):
                continue
            expiration = float(job.R["execution"].get("expiration", 0.0))
            change = f"from {expiration:.2f} to {now:.2f} ({_difference(expiration, now):+.6g})"
            text = f"updated expiration of {f58_for(job.id, os.environ)} {change}"
            self._log.write(LOG_INFO, text, "job-manager")
            self._events.post(job, "resource-update", {"expiration": now})

    def request(self, request: Request, job: Job) -> None:
        """Check and post the updates in a request. Raises FluxError, in flux-core's words, if one is refused."""
        updates = request.field("updates", dict)
        if job.is_immutable and not request.is_owner:
            raise FluxError(errno.EPERM, "job is immutable due to previous instance owner update")
        additional: dict[str, Any] = {}
        is_validated = feasibility = False
        for path, value in updates.items():
            if path == _DURATION and ".update-duration" in self._jobtap:
                is_validated = self._check_duration(request, job, value)
            elif path == _QUEUE and ".update-queue" in self._jobtap:
                additional[_CONSTRAINTS] = self._check_queue(job, value)
                feasibility = True
            elif path != _BANK or self.check_banks is None:
                raise _refuse(f"update of {path} not supported")
        updates = {**updates, **additional}
        jobspec = deepcopy(job.jobspec)
        for path, value in updates.items():
            set_path(jobspec, path, value)
        if self.check_banks is not None and (not is_validated or len(updates) > 1):
            self.check_banks(job, updates, jobspec)
        if not is_validated or additional:
            check_limits(self._config, self._jobtap, jobspec)
            check_lifetime(self._jobtap, self.instance_end, self._clock.time(), jobspec)
        elif request.message.rolemask & ROLE_WATCHED:
            self._report_owner_rights(job, jobspec)
        expiration = self._expiration(job, updates)

        def post() -> None:
            if is_validated and not additional and request.message.userid != job.userid:
                self._events.post(job, "set-flags", {"flags": ["immutable"]})
            self._events.post(job, "jobspec-update", updates)
            if expiration is not None:
                self._events.post(job, "resource-update", {"expiration": expiration})
            races.hide_event(job.id, "jobspec-update", request.message)
            request.respond()

        if feasibility:
            self._ask(request, "feasibility.check", {"jobspec": jobspec}, post)
        elif expiration is not None:
            self._ask(request, "sched.expiration", {"id": job.id, "expiration": expiration}, post)
        else:
            post()

    def _report_owner_rights(self, job: Job, jobspec: dict[str, Any]) -> None:
        """Report an update of the duration that would be refused if a guest had requested it."""
        from pytest_flux.embedded.broker.core.owner_rights import report

        if job.state in (RUN, CLEANUP):
            report("changing the duration of a running job")
        try:
            check_limits(self._config, self._jobtap, jobspec)
        except FluxError:
            report("updating a job beyond the limits of its queue")

    def _ask(self, request: Request, topic: str, question: dict[str, Any], post: Callable[[], None]) -> None:
        """Ask the scheduler. If it agrees, post the update."""

        def answered(message: Message) -> None:
            errnum, text = message.errnum, message.text()
            if topic == "sched.expiration":
                text = "scheduler refused expiration update"
                # Schedulers need not support this request (RFC 27, "Expiration").
                errnum = 0 if errnum == errno.ENOSYS else errnum
            if errnum:
                request.error(errnum, text)
                return
            try:
                post()
            except FluxError as error:
                # The job has ended before the scheduler answered.
                request.error(error.errnum, error.text)

        self._router.rpc(topic, question, answered)

    def _check_duration(self, request: Request, job: Job, value: object) -> bool:
        """Check a new duration. Return True if no limit applies, which is the default for the instance owner."""
        if not isinstance(value, (int, float)) or isinstance(value, bool):
            raise _refuse("plugin args unpack failed")
        if value < 0:
            raise _refuse("duration must not be negative")
        may_have_any = request.is_owner and bool(self._jobtap.setting(".update-duration", "owner-allow-any", 1))
        if job.state in (RUN, CLEANUP) and not may_have_any:
            raise _refuse("duration update of running job requires instance owner privileges")
        return may_have_any

    def _check_queue(self, job: Job, name: object) -> dict[str, Any]:
        """Check a new queue. Return the constraints that it adds to the job."""
        if not isinstance(name, str):
            raise _refuse("plugin args unpack failed")
        if job.state in (RUN, CLEANUP):
            raise _refuse("update of queue for running job not supported")
        if job.queue == name:
            raise _refuse(f"job queue is already set to {name}")
        queue = self._queues.find(name)
        if not queue.is_enabled:
            raise _refuse(f"queue {name} is currently disabled")
        current = self._queues.find(job.queue)
        expected = {"properties": current.requires} if current.requires else {}
        if (system_attributes(job.jobspec).get("constraints") or {}) != expected:
            raise _refuse(f"job appears to have non-queue constraints, unable to update queue to {job.queue}")
        return {"properties": queue.requires} if queue.requires else {}

    def _expiration(self, job: Job, updates: dict[str, Any]) -> float | None:
        """The new end time of a running job; None if it does not change."""
        if _DURATION not in updates or not job.state & RUNNING:
            return None
        duration = float(updates[_DURATION])
        if not duration:
            return 0.0
        resources = job.R
        start = resources["execution"].get("starttime", 0.0) if resources is not None else 0.0
        if start <= 0:
            raise _refuse("unable to get job starttime")
        if start + duration <= self._clock.time():
            raise _refuse("requested duration places job expiration in the past")
        return float(start + duration)
