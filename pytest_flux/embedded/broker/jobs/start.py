"""The connection between the job manager and the executor: start jobs in RUN, and post their events.

In flux-core, this is the task of the job manager's start.c and of job-exec.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from pytest_flux.embedded.broker import races
from pytest_flux.protocol.job_state import FLAG_DEBUG
from pytest_flux.protocol.signed_jobspec import unwrap_none
from pytest_flux.protocol.stdlog import LOG_ERR

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.jobs.alloc import Alloc
    from pytest_flux.embedded.broker.jobs.events import Events
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.embedded.broker.jobs.store import Batch
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

TIMEOUT_NOTE = "resource allocation expired"

_MAX_START_DELAY_PERCENT = 25.0


class Executor(Protocol):
    """The interface to a part that runs jobs.

    An executor does not get the signals that users send to jobs. Job shells get these signals as events
    ``shell-<id>.kill`` with ``{"signum": n}`` (flux-core's kill.c).
    """

    def start(self, job: Job, resources: dict[str, Any], callbacks: Callbacks) -> None:
        """Run a job. Its environment is in ``job.environment``, or after a restart, in the signed jobspec, J."""

    def terminate(self, job_id: int, kind: str, wait_status: int | None) -> None:
        """After a fatal exception, end the tasks: with the time limit's signal or SIGTERM, then with SIGKILL."""

    def expiration(self, job_id: int, expiration: float) -> None:
        """Apply a new time limit; 0 means none."""


class Callbacks:
    """A job that was passed to the executor, which reports its progress through these methods, in this order."""

    def __init__(self, start: Start, job: Job) -> None:
        self._start = start
        self.job = job
        self.timer: Timer | None = None
        self.delay = 0.0
        """The seconds between the start time in R and the request to start the job."""

    def started(self, then: Callable[[], None]) -> None:
        """Shells are about to start. ``then`` is called when the event ``start`` is on disk."""
        if not self.job.was_started:
            self._start.post(self.job, "start")
        self._start.batch.preserved(then)

    def reattached(self) -> None:
        """A job that was started by another executor is still running."""
        if self.job.flags & FLAG_DEBUG:
            self._start.post(self.job, "debug.exec-reattach-finish")

    def exception(self, kind: str, severity: int, note: str) -> None:
        """An error has occurred. If the severity is 0, the executor itself ends the tasks."""
        self._start.exception(self.job, kind, severity, note)

    def put(self, name: str, value: bytes) -> None:
        """Set a key in the job's directory in the KVS (RFC 16), together with other changes of jobs."""
        self._start.batch.put_of_job(self.job.id, name, value)

    def finished(self, status: int) -> None:
        """All tasks have ended. ``status`` is the shells' highest wait status. Not called if no task started."""
        self.cancel_timer()
        self._start.post(self.job, "finish", {"status": status})
        if races.active is not None and not self.job.perilogs:
            races.active.finished(self.job.id)

    def released(self, ranks: str = "all", *, final: bool = True) -> None:
        """The job has released resources. ``final`` means that it has released all, and its logs are complete."""
        context = {"ranks": ranks, "final": final}
        races.delay(races.steps.RELEASE, self.job.id, lambda: self._start.post(self.job, "release", context))

    def cancel_timer(self) -> None:
        """Stop watching the time limit. Executors do not call this."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


class Start:
    """Passes jobs in RUN to the executor. Without an executor, they wait."""

    def __init__(
        self,
        config: dict[str, Any],
        reactor: Reactor,
        log: BrokerLog,
        table: JobTable,
        events: Events,
        batch: Batch,
        alloc: Alloc,
        *,
        is_recovery: bool,
    ) -> None:
        self._config = config
        self._reactor = reactor
        self._log = log
        self._table = table
        self._events = events
        self._alloc = alloc
        self._is_recovery = is_recovery
        self.batch = batch
        self._executor: Executor | None = None
        self._running: dict[int, Callbacks] = {}
        events.listen(self._event)

    @property
    def has_executor(self) -> bool:
        """Whether there is an executor."""
        return self._executor is not None

    def stop(self) -> None:
        """Start no more jobs."""
        self._executor = None

    def lose(self, note: str) -> None:
        """Called when the executor is gone. Its running jobs are passed to the next executor."""
        self._executor = None
        lost, self._running = self._running, {}
        for running in lost.values():
            running.cancel_timer()
            if running.job.flags & FLAG_DEBUG:
                self.post(running.job, "debug.start-lost", {"note": note})
            running.job.start_pending = False

    @property
    def is_idle(self) -> bool:
        """Whether the executor has no jobs."""
        return not self._running

    def use(self, executor: Executor) -> None:
        """Pass all jobs to ``executor`` from now on, beginning with those that wait in RUN."""
        self._executor = executor
        # In recovery mode, no jobs are run.
        if self._is_recovery:
            return
        for job in list(self._table.active.values()):
            self._events.act(job)

    def start(self, job: Job) -> None:
        """Pass a job in RUN to the executor, unless that has already been done."""
        resources = job.R
        if job.start_pending or job.was_released or self._executor is None or resources is None:
            return
        job.start_pending = True
        if job.flags & FLAG_DEBUG:
            self.post(job, "debug.start-request")
        running = self._running[job.id] = Callbacks(self, job)
        if (starttime := resources["execution"].get("starttime")) and not job.was_started:
            running.delay = self._reactor.clock.time() - starttime
        self._arm(running, resources["execution"].get("expiration", 0.0))
        try:
            self._executor.start(job, resources, running)
        except Exception as error:  # noqa: BLE001
            # An error in one job must not end the instance.
            import traceback

            self._log.write(LOG_ERR, f"start: {traceback.format_exc()}", "job-exec")
            running.exception("exec", 0, f"internal error: {error!r}")
            running.released()
        job.environment = None

    def _arm(self, running: Callbacks, expiration: float) -> None:
        running.cancel_timer()
        if expiration:
            end = expiration + self._extension(running, expiration)
            running.timer = self._reactor.clock.call_at(end, lambda: self._expired(running.job))
            running.timer.userid = running.job.userid

    def _extension(self, running: Callbacks, expiration: float) -> float:
        """The start delay, if it is a large part of the time limit, and otherwise 0 (flux-config-exec(5)).

        A prolog causes such a delay, and so does Fluxion, which rounds start times down to whole seconds.
        """
        if running.delay <= 0 or running.job.R is None:
            return 0.0
        percent = self._config.get("exec", {}).get("max-start-delay-percent", _MAX_START_DELAY_PERCENT)
        duration = expiration - running.job.R["execution"]["starttime"]
        return running.delay if running.delay * 100 > duration * percent else 0.0

    def _expired(self, job: Job) -> None:
        self.exception(job, "timeout", 0, TIMEOUT_NOTE)

    def exception(self, job: Job, kind: str, severity: int, note: str) -> None:
        """Post an exception, with its members in the order of flux-core's job-exec."""
        context = {"type": kind, "severity": severity, "userid": self._events.owner, "note": note}
        self.post(job, "exception", context)

    def post(self, job: Job, name: str, context: dict[str, Any] | None = None) -> None:
        """Post an event, unless the job's log is closed."""
        if not job.is_readonly:
            self._events.post(job, name, context)

    def _event(self, job: Job, event: Event, _: bool) -> None:
        if event["name"] == "resource-update":
            # Pass the new end time to the scheduler, even if no executor has got the job yet.
            self._alloc.update_expiration(job, float(event["context"]["expiration"]))
        running = self._running.get(job.id)
        if running is None or self._executor is None:
            return
        context = event.get("context") or {}
        if event["name"] == "exception" and context["severity"] == 0:
            running.cancel_timer()
            self._executor.terminate(job.id, context["type"], context.get("wait_status"))
        elif event["name"] == "release" and context["final"]:
            running.cancel_timer()
            del self._running[job.id]
            job.start_pending = False
        elif event["name"] == "resource-update":
            expiration = float(context["expiration"])
            self._arm(running, expiration)
            self._executor.expiration(job.id, expiration)


# One job with everything that is needed to run it.


class Work(NamedTuple):
    """A job to run. ``jobspec`` includes the environment.

    ``callbacks`` report the job's progress. ``done`` is called when everything is finished.
    """

    job_id: int
    userid: int
    jobspec: dict[str, Any]
    resources: dict[str, Any]
    callbacks: Callbacks
    done: Callable[[], None]

    def release(self) -> None:
        """Release the job's resources, because everything is finished."""
        self.done()
        self.callbacks.released("all", final=True)


def full_jobspec(jobspec: dict[str, Any], environment: object) -> dict[str, Any]:
    """Add the environment to a jobspec. The copy in the KVS does not contain it (RFC 16, "Job data")."""
    attributes = jobspec["attributes"]
    system = {**attributes.get("system", {}), "environment": environment}
    return {**jobspec, "attributes": {**attributes, "system": system}}


def signed_environment(signed: bytes) -> object:
    """The environment in a signed jobspec, J (RFC 15). Validation allows it to have any type."""
    jobspec = json.loads(unwrap_none(signed.decode())[0])
    return jobspec["attributes"]["system"].get("environment", {})
