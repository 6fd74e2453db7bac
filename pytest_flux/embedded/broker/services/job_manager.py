"""`job-manager`: change jobs, send them signals, and answer requests about them."""

from __future__ import annotations

import errno
import re
import signal
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.jobs.event_limits import check_context, check_event_name, is_event_name
from pytest_flux.embedded.broker.jobs.exec_service import ExecService
from pytest_flux.embedded.broker.jobs.job import JOBID_ANY, authorize, check_unrestricted
from pytest_flux.embedded.broker.jobs.update import check_updates
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.job_state import RUNNING, SCHED, URGENCY_DEFAULT, URGENCY_MAX, URGENCY_MIN
from pytest_flux.protocol.jobtap import PERILOG, is_library
from pytest_flux.protocol.limits import MAX_NODES
from pytest_flux.protocol.message import USERID_UNKNOWN, encode_json
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.manager import JobManager
    from pytest_flux.protocol.message import Message

_AT_ONCE = 50
"""The most jobs on which an exception is raised in one round of the reactor."""


class JobManagerService(Service):
    """Answers the requests to the job manager. ``later`` calls a function in the next round of the reactor.

    ``take_over`` is called with a plugin and the request if only flux-core's job manager can load the plugin.
    """

    name = "job-manager"

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        manager: JobManager,
        later: Callable[[Callable[[], None]], None],
        take_over: Callable[[str, Message], None],
    ) -> None:
        super().__init__(router, log)
        self._later = later
        self._take_over = take_over
        self._manager = manager
        self._table = manager.table
        self._events = manager.events
        self._exec_service = ExecService(router, manager.start, partial(self.log, LOG_ERR))

    # -- requests that flux-core's job-ingest and job-exec send

    @method("submit")
    def submit(self, request: Request) -> NoReturn:
        """``{jobs}``: refused. Jobs must be submitted to ``job-ingest``, which assigns their ids."""
        request.field("jobs", list)
        raise FluxError(errno.ENOSYS, "an embedded broker takes jobs through job-ingest.submit")

    @method("exec-hello")
    def exec_hello(self, request: Request) -> Later:
        """``{service}`` → empty: from now on, this service runs the jobs. EINVAL if jobs are running."""
        name = request.field("service", str)
        self._exec_service.check()
        request.respond()
        self._exec_service.use(name, request.sender)
        return LATER

    # -- external scheduler modules (RFC 27)

    @method("sched-hello")
    def sched_hello(self, request: Request) -> Later:
        """``{partial-ok?}``, streaming → ``{id, priority, userid, t_submit, free?}`` for each job with resources."""
        partial_ok = bool(request.message.payload) and request.field("partial-ok", bool, False)
        request.require_streaming()
        self.log(LOG_DEBUG, f"scheduler: hello{' +partial-ok' if partial_ok else ''}")
        for job, free in self._manager.alloc.hello(partial_ok=partial_ok):
            answer = {name: getattr(job, name) for name in ("id", "priority", "userid", "t_submit")}
            request.respond({**answer, "free": free.ranks} if free else answer)
        request.finish()
        return LATER

    @method("sched-ready")
    def sched_ready(self, request: Request) -> Answer:
        """``{mode, limit?}`` → ``{count}``: from now on, the sender schedules the jobs."""
        mode, limit = request.field("mode", str), request.field("limit", int, 0)
        if mode not in ("limited", "unlimited") or (mode == "limited" and limit <= 0):
            raise FluxError(errno.EPROTO)
        return {"count": self._manager.alloc.begin(request.sender, limit if mode == "limited" else 0)}

    # -- exceptions and signals

    @method("raise", roles=ALL)
    def raise_exception(self, request: Request) -> Answer:
        """``{id, type, severity, note?, wait_status?}`` → empty."""
        kind, severity = _exception(request)
        job = self._table.find_active(request.field("id", int), errno.ENOENT)
        authorize(request, job, "guests can only raise exceptions on their own jobs")
        self._events.raise_exception(
            job,
            kind,
            severity,
            request.field("note", str, ""),
            request.message.userid,
            request.field("wait_status", int, None),
        )
        races.hide_event(job.id, "exception", request.message)
        return None

    @method("raiseall", roles=ALL)
    def raise_all(self, request: Request) -> Answer | Later:
        """``{dry_run, userid, states, severity, type, note?}`` → ``{count, errors}``."""
        states = request.field("states", int)
        dry_run, userid = request.field("dry_run", bool), _userid(request)
        if not request.is_owner and userid != request.message.userid:
            raise FluxError(errno.EPERM, "guests can only raise exceptions on their own jobs")
        kind, severity = _exception(request)
        note = request.field("note", str, "")
        active = self._table.active.values()
        jobs = [job for job in active if job.state & states and userid in (USERID_UNKNOWN, job.userid)]
        answer = {"count": len(jobs), "errors": 0}
        if dry_run:
            return answer
        # The scheduler runs between the parts. Begin with the last jobs, so that none of them gets a chance to start.
        jobs.sort(key=_order_of_starts)

        def go_on() -> None:
            # Process a part of the jobs, then serve other requests: there may be tens of thousands of jobs.
            for job in sorted(jobs[-_AT_ONCE:], key=lambda job: job.id):
                if job.id in self._table.active:
                    self._events.raise_exception(job, kind, severity, note, request.message.userid)
            del jobs[-_AT_ONCE:]
            if jobs:
                self._later(go_on)
            else:
                request.respond(answer)

        go_on()
        return LATER

    @method("kill", roles=ALL)
    def kill(self, request: Request) -> Answer:
        """``{id, signum}`` → empty."""
        job_id, signum = request.field("id", int), _signal(request)
        job = self._table.find_active(job_id, errno.EINVAL)
        authorize(request, job, "guests may only send signals to their own jobs")
        if not job.state & RUNNING:
            raise FluxError(errno.EINVAL, "job is not running")
        self._publish_kill(job.id, signum)
        return None

    @method("killall", roles=ALL)
    def kill_all(self, request: Request) -> Answer:
        """``{dry_run, userid, signum}`` → ``{count, errors}``."""
        dry_run, userid = request.field("dry_run", bool), _userid(request)
        if not request.is_owner and userid != request.message.userid:
            raise FluxError(errno.EPERM, "guests can only kill their own jobs")
        signum = _signal(request)
        ids = [
            job.id
            for job in self._table.active.values()
            if job.state & RUNNING and userid in (USERID_UNKNOWN, job.userid)
        ]
        if not dry_run:
            for job_id in ids:
                self._publish_kill(job_id, signum)
        return {"count": len(ids), "errors": 0}

    def _publish_kill(self, job_id: int, signum: int) -> None:
        self.router.publish(f"shell-{job_id}.kill", encode_json({"signum": signum}))

    # -- changes

    @method("urgency", roles=ALL)
    def urgency(self, request: Request) -> Answer:
        """``{id, urgency}`` → ``{old_urgency}``."""
        job_id, urgency = request.field("id", int), request.field("urgency", int)
        if not URGENCY_MIN <= urgency <= URGENCY_MAX:
            raise FluxError(errno.EINVAL, "urgency value is out of range")
        job = self._table.find_active(job_id, errno.EINVAL, "unknown job")
        authorize(request, job, "guests can only reprioritize their own jobs")
        if not request.is_owner and urgency > max(URGENCY_DEFAULT, job.urgency):
            raise FluxError(errno.EPERM, "guests can only adjust urgency <= default")
        if job.has_resources:
            raise FluxError(errno.EINVAL, "urgency cannot be changed once resources are allocated")
        before = job.urgency
        context = {"userid": request.message.userid, "urgency": urgency}
        self._events.post(job, "urgency", context)
        races.hide_event(job.id, "urgency", request.message)
        return {"old_urgency": before}

    @method("memo", roles=ALL)
    def memo(self, request: Request) -> Answer:
        """``{id, volatile?, memo: {}}`` → empty."""
        job_id, memo = request.field("id", int), request.field("memo", object)
        volatile = request.field("volatile", bool, False)
        job = self._table.find_active(job_id, errno.ENOENT)
        authorize(request, job, "guests can only add a memo to their own jobs")
        if not isinstance(memo, dict):
            raise FluxError(errno.EINVAL, "memo must be an object")
        check_context(memo)
        self._events.post(job, "memo", memo, commit=not volatile)
        if not volatile:
            races.hide_event(job.id, "memo", request.message)
        return None

    @method("update", roles=ALL)
    def update(self, request: Request) -> Later:
        """``{id, updates: {path: value}}`` → empty."""
        job_id = request.field("id", int)
        check_updates(request.field("updates", object))
        known = job_id in self._table.inactive
        job = self._table.find_active(job_id, errno.EINVAL if known else errno.ENOENT)
        authorize(request, job, "guests may only update their own jobs")
        self._manager.update.request(request, job)
        return LATER

    @method("post-event.post")
    def post_event(self, request: Request) -> Answer:
        """``{id, name, context?}`` → empty."""
        self._require(".post-event")
        job_id, name = request.field("id", int), request.field("name", str)
        context = request.field("context", dict, None)
        job = self._table.active.get(job_id)
        if job is None:
            raise FluxError(errno.ENOENT)
        check_event_name(name)
        check_context(context)
        try:
            self._events.post(job, name, context)
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        return None

    def _require(self, plugin: str) -> None:
        if plugin not in self._manager.jobtap:
            raise FluxError(errno.ENOSYS)

    # -- waiting

    @method("wait", waits=True)
    def wait(self, request: Request) -> Later:
        """``{id}`` (-1: any job) → ``{id, success, errstr}`` when a waitable job has ended."""
        self._manager.waits.wait(request, request.field("id", int))
        return LATER

    @method("drain", waits=True)
    def drain(self, request: Request) -> Later:
        """→ an empty response, sent once no job is active."""
        self._manager.waits.drain(request)
        return LATER

    @method("idle", waits=True)
    def idle(self, request: Request) -> Later:
        """→ ``{pending}`` when no job is running."""
        self._manager.waits.idle(request)
        return LATER

    @method("vacant", waits=True)
    def vacant(self, request: Request) -> Later:
        """``{ranks}`` → an empty response when no job is running on these ranks. Only our own brokers send this."""
        self._manager.waits.vacant(request, request.idset("ranks", MAX_NODES))
        return LATER

    @method("disconnect", roles=ALL)
    def disconnect(self, request: Request) -> Answer:
        """See Service."""
        self._manager.alloc.module.disconnected(request.sender)
        self._exec_service.forget(request.sender)
        return super().disconnect(request)

    def open_requests(self) -> Iterator[Request]:
        """See Service."""
        yield from self.held
        yield from self._manager.waits.requests()

    def forget_clients(self, is_gone: Callable[[Request], bool]) -> None:
        """See Service."""
        self._manager.waits.forget(is_gone)
        self._manager.waits.check()
        super().forget_clients(is_gone)

    # -- purging

    @method("purge")
    def purge(self, request: Request) -> Later:
        """``{age_limit, num_limit, batch, force}`` → ``{count}``."""
        self._manager.purge.request(request)
        return LATER

    @method("purge-id")
    def purge_id(self, request: Request) -> Later:
        """``{id, force}`` → ``{count}``."""
        self._manager.purge.request_id(request)
        return LATER

    # -- queues

    @method("queue-list", roles=ALL)
    def queue_list(self, request: Request) -> Answer:
        """→ ``{queues: [name], conf}``. ``queues`` is missing if there is only the anonymous queue.

        A site with an older release gets ``conf`` too, because ``flux.queue`` of PyPI's `flux-python` needs it.
        """
        queues = self._manager.queues
        return {"queues": queues.names, "conf": queues.settings}

    @method("queue-status", roles=ALL)
    def queue_status(self, request: Request) -> Answer:
        """``{name?}`` → ``{enable, start, disable_reason?, stop_reason?, parent?, blocked?}``."""
        queue = self._manager.queues.find(request.field("name", str, None))
        return queue.status(scheduler_is_online=self._manager.alloc.is_online)

    @method("queue-enable")
    def queue_enable(self, request: Request) -> Answer:
        """``{name?, enable, reason?, all}`` → empty."""
        self._manager.queues.enable(
            request.field("name", str, None),
            enable=request.field("enable", bool),
            reason=request.field("reason", str, None),
            everything=request.field("all", bool),
        )
        return None

    @method("queue-start")
    def queue_start(self, request: Request) -> Answer:
        """``{name?, start, reason?, all, nocheckpoint?}`` → empty."""
        self._manager.queues.start(
            request.field("name", str, None),
            start=request.field("start", bool),
            reason=request.field("reason", str, None),
            everything=request.field("all", bool),
            nocheckpoint=request.field("nocheckpoint", bool, False),
        )
        return None

    def configure(self, config: dict[str, Any]) -> None:
        """See Service."""
        self._manager.configure(config)

    # -- information

    @method("list")
    def list_jobs(self, request: Request) -> Answer:
        """``{max_entries}`` → ``{jobs: [{id, userid, urgency, priority, t_submit, state, annotations?, …}]}``."""
        limit = request.field("max_entries", int)
        if limit < 0:
            raise FluxError(errno.EPROTO)
        queued = self._manager.alloc.waiting()
        others = [job for job in self._table.active.values() if not job.is_queued]
        jobs = (queued + others)[: limit or None] + list(self._manager.waits.zombies.values())
        return {"jobs": [_listed(job) for job in jobs]}

    @method("getattr", roles=ALL)
    def getattr(self, request: Request) -> Answer:
        """``{id, attrs: [jobspec|R|eventlog]}`` → ``{<attr>: value}``."""
        job_id, names = request.field("id", int), request.field("attrs", list)
        job = self._table.find(job_id)
        if job is None or job.userid != request.message.userid:
            # Do not reveal to guests whether a job of another user exists.
            check_unrestricted(request, self._manager.config)
        if job is None:
            raise FluxError(errno.EINVAL, "unknown job")
        authorize(request, job, "guests can only access their own jobs")
        answer: dict[str, Any] = {}
        for name in names:
            if not isinstance(name, str):
                raise FluxError(errno.EPROTO, "attribute list contains non-string")
            if name not in ("jobspec", "R", "eventlog"):
                raise FluxError(errno.ENOENT, f"unknown attr {name}")
            answer[name] = getattr(job, name)
            if answer[name] is None:
                raise FluxError(errno.ENOENT, f"{name} is NULL")
        return answer

    @method("getinfo", roles=ALL)
    def getinfo(self, request: Request) -> Answer:
        """→ ``{max_jobid}``."""
        check_unrestricted(request, self._manager.config)
        return {"max_jobid": self._table.max_jobid}

    @method("alloc-query", roles=ALL)
    def alloc_query(self, request: Request) -> Answer:
        """→ ``{queue_length, alloc_pending, running}``."""
        return dict(self._manager.alloc.counts())

    @method("resource-status")
    def resource_status(self, request: Request) -> Answer:
        """→ ``{allocated}``: one R with the resources of all active jobs."""
        return {"allocated": self._manager.alloc.allocated().encode()}

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ ``{journal, active_jobs, inactive_jobs, max_jobid, housekeeping}``."""
        check_unrestricted(request, self._manager.config)
        table, journal = self._table, self._manager.journal
        housekeeping = self._manager.alloc.housekeeping
        return {
            "journal": {"listeners": len(journal), "events": journal.count},
            "active_jobs": len(table.active),
            "inactive_jobs": len(table.inactive),
            "max_jobid": table.max_jobid,
            "housekeeping": {"running": {}, "config": {"release-after": -1.0, "command": ""}}
            if housekeeping is None
            else housekeeping.stats(),
        }

    @method("housekeeping-kill")
    def housekeeping_kill(self, request: Request) -> Answer:
        """``{signum, jobid?, ranks?}`` → empty: signal all housekeeping programs, or only selected ones."""
        signum, job_id = request.field("signum", int), request.field("jobid", int, None)
        chosen = request.idset("ranks", MAX_NODES) if "ranks" in request.json() else None
        if self._manager.alloc.housekeeping is not None:
            self._manager.alloc.housekeeping.kill(signum, None if job_id in (JOBID_ANY, -1) else job_id, chosen)
        return None

    @method("skip-scripts")
    def skip_scripts(self, request: Request) -> Answer:
        """``{ids}`` → empty: end modelled housekeeping, and these jobs' modelled scripts. Not in flux-core."""
        if self._manager.perilog is not None:
            self._manager.perilog.skip({job_id for job_id in request.field("ids", list) if isinstance(job_id, int)})
        if self._manager.alloc.housekeeping is not None:
            self._manager.alloc.housekeeping.skip()
        return None

    @method("history.get", roles=ALL)
    def history_get(self, request: Request) -> Answer:
        """``{slice: "[first:last:step]"}`` → ``{jobs: [id]}``: ids of the user's jobs. Index 0 is the newest job."""
        self._require(".history")
        userid = request.message.userid
        match = re.fullmatch(r"\[(-?[0-9]{1,9})?:(-?[0-9]{1,9})?(?::(-?[0-9]{1,9})?)?\]", request.field("slice", str))
        parts: list[int | None] = []
        if match is not None:
            parts = [int(part) if part else None for part in match.groups()]
        if match is None or parts[2] == 0:
            raise FluxError(errno.EINVAL, "could not parse python-style slice expression")
        found = (self._table.find(job_id) for job_id in reversed(self._table.history))
        ids = [job.id for job in found if job is not None and job.userid == userid]
        return {"jobs": ids[slice(*parts)]}

    @method("events-journal", waits=True)
    def events_journal(self, request: Request) -> Later:
        """``{allow?, deny?, full?}``, streaming → ``{id, events, jobspec?, R?}``; after past events ``{id: -1}``."""
        self._manager.journal.add(request)
        return self.hold(request)

    @method("events-journal-cancel")
    def events_journal_cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the stream of events with this tag."""
        return self.cancel(request)

    def abandoned(self, request: Request) -> None:
        """See Service."""
        self._manager.journal.remove(request)

    @method("jobtap")
    def jobtap(self, request: Request) -> Answer | Later:
        """``{query_only: true}`` → ``{plugins}``; ``{load?, conf?, remove?}`` → empty."""
        jobtap = self._manager.jobtap
        if request.field("query_only", bool, False):
            return {"plugins": jobtap.names()}
        plugin = request.field("load", str, None)
        if plugin is not None and is_library(plugin):
            if self._table.active:
                raise FluxError(errno.EBUSY, f"{plugin}: C plugins can only be loaded while no job is active")
            self._take_over(plugin, request.message)
            return LATER
        if (pattern := request.field("remove", str, None)) is not None:
            jobtap.remove(pattern)
        if plugin is not None:
            jobtap.load(plugin, request.field("conf", object, None))
        try:
            self._manager.configure_perilog(self._manager.config)
        except FluxError:
            jobtap.remove(PERILOG)
            raise
        return None

    @method("jobtap-query")
    def jobtap_query(self, request: Request) -> Answer:
        """``{name}`` → information from a plugin."""
        name = request.field("name", str)
        if name not in self._manager.jobtap:
            raise FluxError(errno.EINVAL, f"{name}: plugin not found")
        if name == PERILOG and self._manager.perilog is not None:
            return {"name": name, "path": "builtin", **self._manager.perilog.query()}
        return {"name": name, "path": "builtin", **self._manager.dependencies.query(name)}


def _exception(request: Request) -> tuple[str, int]:
    kind, severity = request.field("type", str), request.field("severity", int)
    if not 0 <= severity <= 7:
        raise FluxError(errno.EPROTO, "invalid exception severity")
    if not is_event_name(kind):
        raise FluxError(errno.EPROTO, "invalid exception type")
    return kind, severity


def _order_of_starts(job: Job) -> tuple[int, int, int]:
    """A key that sorts each job after those that it may be waiting for."""
    if job.state & RUNNING:
        return 0, 0, job.id
    if job.state == SCHED:
        return 1, -job.priority, job.id
    return 2, 0, job.id


def _userid(request: Request) -> int:
    # Tools send FLUX_USERID_UNKNOWN either as -1 or as 2**32 - 1.
    return request.field("userid", int) & USERID_UNKNOWN


def _signal(request: Request) -> int:
    signum = request.field("signum", int)
    if not 0 < signum < signal.NSIG:
        raise FluxError(errno.EINVAL, "Invalid signal number")
    return signum


def _listed(job: Job) -> dict[str, Any]:
    listed: dict[str, Any] = {
        "id": job.id,
        "userid": job.userid,
        "urgency": job.urgency,
        "priority": job.priority,
        "t_submit": job.t_submit,
        "state": job.state,
    }
    if job.annotations:
        listed["annotations"] = job.annotations
    if job.dependencies:
        listed["dependencies"] = list(job.dependencies)
    return listed
