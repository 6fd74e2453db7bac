"""`job-list`: list active and inactive jobs."""

from __future__ import annotations

import errno
from collections.abc import Iterable, Iterator
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core import owner_rights
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.jobs.job import check_unrestricted, is_restricted, would_be_restricted
from pytest_flux.embedded.broker.jobs.listing import (
    ATTRIBUTES,
    Matcher,
    compile_match,
    describe,
    describe_all,
    names_of,
    readers,
)
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.job_state import ACTIVE, INACTIVE, NEW, PENDING, RUNNING
from pytest_flux.protocol.message import FLAG_OWN

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.manager import JobManager
    from pytest_flux.protocol.eventlog import Event

_STATS_DELAY = 0.2


class JobListService(Service):
    """Reads the data of the job manager directly, without a copy."""

    name = "job-list"

    def __init__(self, router: Router, log: BrokerLog, manager: JobManager) -> None:
        super().__init__(router, log)
        self._table = manager.table
        self._queues = manager.queues
        self._batch = manager.batch
        self._stats = manager.stats
        self._reactor = manager.reactor
        self._config = manager.config
        # For each job, the requests and the states that they wait for.
        self._waiting: dict[int, dict[Request, int]] = {}
        self._is_armed = False
        self._is_paused = False
        self._manager = manager
        manager.events.listen(self._event)

    # -- lists

    @method("list", roles=ALL)
    def list_jobs(self, request: Request) -> Answer | Later:
        """``{max_entries, attrs, since?, constraint?}`` → ``{jobs: [job]}``. If streaming, one job per response."""
        limit, since = request.field("max_entries", int), request.field("since", float, 0.0)
        if limit < 0:
            raise FluxError(errno.EPROTO, "invalid payload: max_entries < 0 not allowed")
        if since < 0:
            raise FluxError(errno.EPROTO, "invalid payload: since < 0.0 not allowed")
        attributes = names_of(request.json().get("attrs"))
        try:
            payload = request.json()
            chosen_by = payload["constraint"] if "constraint" in payload else _legacy(request)
            limit_of_all = self._config.get("job-list", {}).get("max_comparisons", 0)
            nnodes = self._count_nodes()
            match = compile_match(chosen_by, limit_of_all, self._queues.parents, nnodes)
        except ProtocolError as error:
            raise FluxError(errno.EPROTO, f"invalid payload: constraint object invalid: {error}") from None
        if self._manager.is_recovery and not request.message.flags & FLAG_OWN:
            _explain_other_users(self._manager)
        found = describe_all(islice(self._select(self._visible(request, match), since), limit or None), attributes)
        if not request.message.is_streaming:
            return {"jobs": list(found)}
        version: dict[str, Any] = {"version": 1}
        for described in found:
            request.respond({"jobs": [described], **version})
            version = {}
        request.finish()
        return LATER

    def _count_nodes(self) -> int:
        table = self._config.get("fake-resources", {})
        fake = sum(kind.get("nnodes", 0) for kind in table.get("kinds", [table]))
        return fake or self.router.apparent_size

    # -- private mode: guests only see their own jobs (flux-config-access(5), flux-core's job-list/auth.c)

    def _visible(self, request: Request, match: Matcher) -> Matcher:
        """Restrict ``match`` to the jobs that the sender may see."""
        if would_be_restricted(request, self._config):
            return _reporting_others(match, request.message.userid)
        if not is_restricted(request, self._config):
            return match
        return lambda job: job.userid == request.message.userid and match(job)

    def _may_see(self, request: Request, job: Job) -> bool:
        return self._visible(request, lambda _: True)(job)

    def _select(self, match: Matcher, since: float) -> Iterator[Job]:
        """Yield pending jobs, then running ones, then inactive ones, each group in flux-core's order."""
        active = [job for job in self._table.active.values() if job.state != NEW and match(job)]
        pending = [job for job in active if job.state & PENDING]
        running = [job for job in active if job.state & RUNNING]
        pending.sort(key=lambda job: (-job.priority, job.id))
        # On a virtual clock, many jobs have the same start time. They stay in the order of their submission.
        running.sort(key=lambda job: job.t_run, reverse=True)
        yield from pending
        yield from running
        for job in _latest_first(self._table.inactive.values()):
            if job.t_inactive <= since:
                return
            if match(job):
                yield job

    # -- one job

    @method("list-id", roles=ALL, waits=True)
    def list_id(self, request: Request) -> Answer | Later:
        """``{id, attrs, state?}`` → ``{job}`` when the job is in that state, or has been in it."""
        job_id, state = request.field("id", int), request.field("state", int, 0)
        chosen = readers(names_of(request.json().get("attrs")))
        if state & ~(ACTIVE | INACTIVE):
            raise FluxError(errno.EPROTO, "invalid payload: invalid state specified")
        job = self._table.find(job_id)
        if job is None or not (self._is_paused or self._may_see(request, job)):
            raise FluxError(errno.ENOENT)
        if not self._is_paused and _is_awaited(job, state):
            return {"job": describe(job, chosen)}
        self._waiting.setdefault(job_id, {})[request] = state
        return self.hold(request)

    def abandoned(self, request: Request) -> None:
        """See Service."""
        job_id = request.field("id", int, 0)
        if request in self._waiting.get(job_id, ()):
            del self._waiting[job_id][request]
            if not self._waiting[job_id]:
                del self._waiting[job_id]

    def _event(self, job: Job, event: Event, _: bool) -> None:
        if self.held:
            self._arm_stats()
        if job.id in self._waiting and not self._is_paused:
            self._answer_waiting(job)

    def _answer_waiting(self, job: Job) -> None:
        waiting = self._waiting[job.id]
        for request, state in list(waiting.items()):
            if _is_awaited(job, state):
                self.release(request)
                del waiting[request]
                if not self._may_see(request, job):
                    request.error(errno.ENOENT)
                    continue
                answer = {"job": describe(job, readers(names_of(request.json().get("attrs"))))}
                # Respond after the commit, so that the client finds the data of the new state in the KVS.
                self._batch.respond(request, answer)
        if not waiting:
            del self._waiting[job.id]

    @method("job-state-pause")
    def pause(self, request: Request) -> Answer:
        """→ empty. Pause updates: requests for a single job wait until ``job-state-unpause``."""
        self._is_paused = True
        return None

    @method("job-state-unpause")
    def unpause(self, request: Request) -> Answer:
        """→ empty."""
        self._is_paused = False
        for job in [self._table.find(job_id) for job_id in self._waiting]:
            if job is not None:
                self._answer_waiting(job)
        return None

    @method("list-attrs", roles=ALL)
    def list_attrs(self, request: Request) -> Answer:
        """→ ``{attrs: [name]}``."""
        return {"attrs": [*ATTRIBUTES, "all"]}

    # -- statistics

    @method("job-stats", roles=ALL, waits=True)
    def job_stats(self, request: Request) -> Answer | Later:
        """→ ``{job_states, successful, failed, canceled, timeout, inactive_purged, queues}``; may be streaming."""
        check_unrestricted(request, self._config)
        answer = self._stats.answer()
        if not request.message.is_streaming:
            return answer
        request.respond(answer)
        return self.hold(request)

    def _arm_stats(self) -> None:
        if not self._is_armed:
            self._is_armed = True
            self._reactor.batch(_STATS_DELAY, self._send_stats)

    def _send_stats(self) -> None:
        self._is_armed = False
        for request in self.held_for("job-list.job-stats"):
            request.respond(self._stats.answer())

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ ``{jobs: {pending, running, inactive}, idsync, stats_watchers}``."""
        check_unrestricted(request, self._config)
        states = [job.state for job in self._table.active.values()]
        return {
            "jobs": {
                "pending": sum(bool(state & PENDING) for state in states),
                "running": sum(bool(state & RUNNING) for state in states),
                "inactive": len(self._table.inactive),
            },
            "idsync": {"lookups": 0, "waits": len(self._waiting)},
            "stats_watchers": sum(1 for _ in self.held_for("job-list.job-stats")),
        }


def _is_awaited(job: Job, state: int) -> bool:
    if job.state == NEW:
        return False
    return not state or bool(job.states_mask & state) or job.state == INACTIVE


def _latest_first(jobs: Iterable[Job]) -> Iterator[Job]:
    # The jobs are already in the order in which they ended. Only if some ended at the same time, sort those by id.
    ordered = list(jobs)
    ordered.reverse()
    if any(first.t_inactive <= second.t_inactive for first, second in pairwise(ordered)):
        ordered.sort(key=lambda job: (job.t_inactive, job.id), reverse=True)
    return iter(ordered)


def _legacy(request: Request) -> dict[str, Any]:
    """Build a constraint (RFC 31) from the parameters with which old tools select jobs."""
    payload = request.json()
    if not {"userid", "states", "results"} <= payload.keys():
        return {}
    parts: list[dict[str, Any]] = [{"userid": [payload["userid"]]}]
    parts += [{key: [payload[key]]} for key in ("name", "queue", "states", "results") if payload.get(key)]
    return {"and": parts}


def _reporting_others(match: Matcher, userid: int) -> Matcher:
    """Like ``match``, but report the first matching job that private mode would hide from the user."""
    is_reported = False

    def watch(job: Job) -> bool:
        nonlocal is_reported
        is_match = match(job)
        if is_match and job.userid != userid and not is_reported:
            is_reported = True
            owner_rights.report("listing other users' jobs, which private mode hides")
        return is_match

    return watch


def _explain_other_users(manager: JobManager) -> None:
    """A saved instance is often inspected on another machine, where its user has another user id."""
    jobs = (*manager.table.active.values(), *manager.table.inactive.values())
    if any(job.userid != manager.owner for job in jobs):
        explain("the recovered instance has jobs of other users, which `flux jobs` lists only with -A")
