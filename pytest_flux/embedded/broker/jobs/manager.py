"""The job manager of an instance: it creates its parts and connects them.

Only this module connects the parts. The constructor below passes each part the objects that it uses, and no part
knows the manager. The services for jobs (``embedded/broker/services/job_*.py``) get the manager, and use its parts.
"""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.embedded.broker.jobs.alloc import Alloc
from pytest_flux.embedded.broker.jobs.dependencies import Dependencies
from pytest_flux.embedded.broker.jobs.events import Events, Journal
from pytest_flux.embedded.broker.jobs.job import Job, JobTable
from pytest_flux.embedded.broker.jobs.listing import Stats
from pytest_flux.embedded.broker.jobs.pipeline import check_lifetime, check_limits
from pytest_flux.embedded.broker.jobs.purge import Purge
from pytest_flux.embedded.broker.jobs.queues import Queue, Queues
from pytest_flux.embedded.broker.jobs.restart import stored_jobs
from pytest_flux.embedded.broker.jobs.start import Start
from pytest_flux.embedded.broker.jobs.store import Batch, Store, encode_value
from pytest_flux.embedded.broker.jobs.update import Update
from pytest_flux.embedded.broker.jobs.waits import Waits
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.config_tables import user_quotas
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import CLEANUP, DEPEND, INACTIVE, PRIORITY, RUN, RUNNING, SCHED
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.protocol.jobtap import PERILOG, Jobtap
from pytest_flux.protocol.stdlog import LOG_ERR, LOG_INFO

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.perilog import Perilog
    from pytest_flux.embedded.broker.jobs.quotas import Quotas
    from pytest_flux.protocol.banks import Accounts
    from pytest_flux.reactor.reactor import Reactor

_CHECKPOINT = "checkpoint.job-manager"
_CHECKPOINT_VERSION = 1
_SETTLE_TIMEOUT = 30.0


class BankRules(Protocol):
    """The interface to a site's banks. The checks raise FluxError."""

    def configure(self, accounts: Accounts) -> None:
        """Apply new banks and limits."""

    def check_submission(self, job: Job) -> None:
        """Check and complete a new job."""

    def check_update(self, job: Job, updates: dict[str, Any], jobspec: dict[str, Any]) -> None:
        """Check ``updates``, which result in ``jobspec``."""


class JobManager:
    """Accepts jobs, moves ended ones to the inactive jobs, and saves queues and ids for a restart.

    With ``is_recovery``, the jobs may come from an untrusted file. Then no job reaches an executor, and the parts
    that run prologs, epilogs and housekeeping are never created.
    """

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        log: BrokerLog,
        config: dict[str, Any],
        store: Store,
        *,
        is_recovery: bool,
        environ: Callable[[], dict[str, str]],
        make_banks: Callable[[Accounts, JobTable, Events], BankRules] | None = None,
    ) -> None:
        self.reactor = reactor
        self.clock = reactor.clock
        self.config = config
        self.is_recovery = is_recovery
        self.owner = router.owner
        self._log = log
        self._router = router
        self._store = store
        self._environ = environ
        table = self.table = JobTable()
        batch = self.batch = Batch(reactor, store, self._commit_failed, table.active)
        events = self.events = Events(reactor, table, batch, router, self.owner)
        self.queues = Queues(config, self._queue_changed)
        self.alloc = Alloc(reactor, router, log, table, events, batch, self.queues)
        self.scheduler = self.alloc.scheduler
        self.journal = Journal(table, events)
        self.jobtap = Jobtap()
        self.jobtap.configure(config)
        self.dependencies = Dependencies(reactor, table, events, self.jobtap)
        self.start = Start(config, reactor, log, table, events, batch, self.alloc, is_recovery=is_recovery)
        self.waits = Waits(table, batch, self.alloc)
        self.purge = Purge(reactor, router, table, batch, self.save)
        self.update = Update(config, self.clock, router, log, table, events, self.queues, self.jobtap)
        self.stats = Stats(table, self.queues)
        events.connect(self.alloc, (lambda _: None) if is_recovery else self.start.start, self._retire)
        self.purge.configure(config)
        self._configure_housekeeping(config)
        self._configure_state_waits(config)
        self.perilog: Perilog | None = None
        self.configure_perilog(config)
        self._make_banks = make_banks
        self.banks: BankRules | None = None
        self._quotas: Quotas | None = None
        self._restart()
        self._restored_queues = self.queues.save()
        if self.perilog is not None:
            self.perilog.recover(table.active.values())

    def _commit_failed(self, errnum: int) -> None:
        self._log.write(LOG_ERR, f"eventlog update failed: {os.strerror(errnum)}", "job-manager")

    def configure(self, config: dict[str, Any]) -> None:
        """Apply ``[queues]`` and ``[job-manager]`` from a configuration that was checked."""
        self.configure_perilog(config)
        self.queues.configure(config)
        self.purge.configure(config)
        self._configure_housekeeping(config)
        self._configure_banks(config)
        self._configure_quotas(config)

    def _configure_banks(self, config: dict[str, Any]) -> None:
        # On a site, banks are in a database. So a configuration without the table leaves them as they are.
        if "banks" not in config or self._make_banks is None or self.is_recovery:
            return
        from pytest_flux.protocol.banks import decode_accounts

        accounts = decode_accounts(config)
        assert accounts is not None
        if self.banks is None:
            self.banks = self._make_banks(accounts, self.table, self.events)
            self.update.check_banks = self.banks.check_update
        else:
            self.banks.configure(accounts)

    def _configure_quotas(self, config: dict[str, Any]) -> None:
        limits = user_quotas(config) if site_environ.has(changes.USER_QUOTAS) else {}
        if self._quotas is None and limits and not self.is_recovery:
            from pytest_flux.embedded.broker.jobs.quotas import Quotas

            self._quotas = Quotas(self.table, self.events)
        if self._quotas is not None:
            self._quotas.configure(limits)

    def configure_perilog(self, config: dict[str, Any]) -> None:
        """Apply the prolog and epilog if their plugin is loaded. Raises FluxError EINVAL if they are invalid."""
        if self.is_recovery or (self.perilog is None and PERILOG not in self.jobtap):
            return
        from pytest_flux.embedded.broker.jobs.perilog import NOTHING, Perilog
        from pytest_flux.protocol.perilog_config import decode_perilog

        self.jobtap.check(config)
        if self.perilog is None:
            self.perilog = Perilog(self.clock, self._router, self._log, self.events, self._environ)
        self.perilog.config = decode_perilog(config) if PERILOG in self.jobtap else NOTHING

    def _configure_housekeeping(self, config: dict[str, Any]) -> None:
        alloc = self.alloc
        if alloc.housekeeping is None and "housekeeping" in config.get("job-manager", {}) and not self.is_recovery:
            from pytest_flux.embedded.broker.jobs.housekeeping import Housekeeping

            alloc.housekeeping = Housekeeping(self.clock, self._router, self._log, self._environ, alloc.release)
        if alloc.housekeeping is not None:
            alloc.housekeeping.configure(config)

    def _configure_state_waits(self, config: dict[str, Any]) -> None:
        if "pytest-flux" not in config or self.is_recovery:
            return
        from pytest_flux.embedded.broker.jobs.state_wait import StateWait
        from pytest_flux.protocol.site_model import STATE_WAIT, TABLE, longer_delay, seconds_of

        model = config[TABLE]
        if seconds := seconds_of(model, STATE_WAIT):
            for state in DEPEND, PRIORITY:
                self.events.state_waits[state] = StateWait(self.clock, seconds, self.events.resume)
        if seconds := seconds_of(model, longer_delay(model, "queue-wait")):
            self.alloc.queue_wait = StateWait(self.clock, seconds, self.alloc.enqueue)

    # -- submission and end of jobs

    def submit(self, job: Job, userid: int, urgency: int, flags: int) -> None:
        """Accept a new job. Raises FluxError EINVAL, with the reason, if the job is refused.

        The job continues only when the events of its submission are in the KVS.
        """
        if not isinstance(system_attributes(job.jobspec).get("queue", ""), str):
            raise FluxError(errno.EINVAL)
        self.queues.check_submit(job.queue)
        active = self.table.active
        active[job.id] = job
        context = {"userid": userid, "urgency": urgency, "flags": flags, "version": 1}
        try:
            # Hold events back until all checks have passed, because a refused job must not be written to the KVS.
            job.is_held = True
            self.events.post(job, "submit", context)
            job.userid, job.urgency, job.flags = userid, urgency, flags
            check_limits(self.config, self.jobtap, job.jobspec)
            check_lifetime(self.jobtap, self.update.instance_end, self.clock.time(), job.jobspec)
            if self.banks is not None:
                self.banks.check_submission(job)
            if self._quotas is not None:
                self._quotas.check_submission(job)
            self.dependencies.check(job)
        except Exception:
            job.queued_events.clear()
            del active[job.id]
            self.dependencies.forget(job)
            raise
        self.dependencies.admitted(job)
        self.table.admit(job)
        self.events.post(job, "validate")
        self.events.admit(job, self._drop)
        self.waits.activated(job)

    def _drop(self, job: Job) -> None:
        """Drop a job that cannot be written to the KVS. Its submitter gets an error instead of an id."""
        job.queued_events.clear()
        self.events.raise_exception(job, "ingest", 0, "KVS commit failed")
        self.purge.remove([job])

    def _retire(self, job: Job) -> None:
        self.table.retire(job)
        self.batch.complete(job.id)
        self.waits.retired(job)

    def _queue_changed(self, queue: Queue) -> None:
        for job in list(self.table.active.values()):
            if queue.name is not None and job.queue != queue.name:
                continue
            if queue.is_open:
                self.alloc.enqueue(job)
            else:
                self.alloc.dequeue(job)
        self.waits.check()

    # -- restart (flux-core's restart.c)

    def _restart(self) -> None:
        """Read the checkpoint and the jobs of an earlier run, then resume the active jobs."""
        table = self.table
        jobs = list(stored_jobs(self._store, self._log))
        for job in sorted(jobs, key=lambda job: (job.t_inactive, job.id)):
            table.max_jobid = max(table.max_jobid, job.id)
            if job.state == INACTIVE:
                job.is_readonly = True
                table.add_inactive(job)
        table.history = dict.fromkeys(job.id for job in sorted(jobs, key=lambda job: job.t_submit))
        self._load()
        active = sorted((job for job in jobs if job.state != INACTIVE), key=lambda job: job.id)
        for job in active:
            job.is_recovered = self.is_recovery
            # The limits must count such a job before they release others.
            job.was_delayed = job.state in (DEPEND, PRIORITY) and not job.dependencies
            table.active[job.id] = job
            self.waits.activated(job)
            table.running += bool(job.state & RUNNING)
        if jobs:
            self._log.write(LOG_INFO, f"restart: {len(jobs)} jobs, {table.running} running", "job-manager")
        for job in active:
            self.dependencies.restored(job)
        self._configure_banks(self.config)
        self._configure_quotas(self.config)
        # Resume jobs with dependencies first, so that they do not miss the end of other jobs.
        depending: list[Job] = []
        others: list[Job] = []
        for job in active:
            (depending if job.state == DEPEND and not job.was_started else others).append(job)
        for job in depending:
            self._depend_again(job)
        for job in others:
            self._resume(job)

    def _depend_again(self, job: Job) -> None:
        try:
            # A job in its ``state-wait`` has met its dependencies, and their jobs may have been purged since.
            if job.dependencies:
                self.dependencies.check(job)
        except FluxError as error:
            note = f"{error.text} (job may be stuck in DEPEND state)"
            self.events.raise_exception(job, "dependency", 4, note)
        if job.id in self.table.active:
            self.events.resume(job)

    def _resume(self, job: Job) -> None:
        if job.was_started and (job.state != CLEANUP or (job.has_resources and job.wait_status < 0)):
            # The job's shells ended with the earlier broker, and a job must not run twice. So raise an exception.
            # (If the disk was full, the job may have ended normally, but its last events are missing.) Treat the job
            # as if an executor were still running it, so that it keeps its resources until their release is in the
            # log.
            job.start_pending = not job.was_released
            self.events.raise_exception(job, "exec", 0, "instance restarted while the job was running")
            if job.start_pending:
                job.start_pending = False
                self.events.post(job, "release", {"ranks": "all", "final": True})
        elif job.state == SCHED:
            job.priority = -1
            self.events.post(job, "flux-restart")
        if job.id in self.table.active:
            self.events.resume(job)

    def save(self) -> None:
        """Write the checkpoint to the KVS."""
        state = {"version": _CHECKPOINT_VERSION, "max_jobid": self.table.max_jobid, "queue": self.queues.save()}
        self.batch.put(_CHECKPOINT, encode_value(state))

    def save_changes(self) -> None:
        """Write the checkpoint; in recovery mode, only if the user has changed a queue."""
        if not self.is_recovery or self.queues.save() != self._restored_queues:
            self.save()

    def _load(self) -> None:
        checkpoint = self._store.lookup(_CHECKPOINT)
        if checkpoint is None:
            return
        try:
            state: dict[str, Any] = json.loads(checkpoint)
            self.table.max_jobid = max(self.table.max_jobid, int(state["max_jobid"]))
            self.queues.restore(state.get("queue") or [])
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            self._log.write(LOG_ERR, f"restart: {_CHECKPOINT}: {error!r}", "job-manager")

    # -- the end of the manager or the instance

    def end(self) -> None:
        """Write all changes to the KVS, and make no more changes. Called when the module job-manager is removed."""
        self.start.stop()
        self.alloc.go_offline()
        self.alloc.module.close()
        self.save_changes()
        self.batch.close()

    def settle(self, done: Callable[[], None], *, quiet: bool = True) -> None:
        """Cancel the running jobs, and keep the waiting ones, as flux-core's etc/rc1 does at "cleanup".

        ``done`` is called when no job is running and all changes are in the KVS, or when jobs take too long to end.
        Unless ``quiet``, log the line that flux-core's `flux cancel` prints.
        """
        self.queues.halt()
        if self.perilog is not None:
            self.perilog.is_shutting_down = True
            self.perilog.skip(set(self.table.active))
        running = [job for job in self.table.active.values() if job.state == RUN]
        if running and not quiet:
            jobs = "1 job" if len(running) == 1 else f"{len(running)} jobs"
            self._log.write(LOG_ERR, f"cleanup.2: flux-cancel: Canceled {jobs} (0 errors)")
        for job in running:
            self.events.raise_exception(job, "cancel", 0)
        callbacks = [done]

        def finish(_: int = 0) -> None:
            if callbacks:
                callbacks.pop()()

        def check(*_: object) -> None:
            if not self.table.running and callbacks:
                self.save()
                self.batch.afterwards(finish)

        self.events.listen_states(check)
        self.reactor.call_later(_SETTLE_TIMEOUT, finish)
        check()
