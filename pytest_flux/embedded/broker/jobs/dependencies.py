"""Dependencies: after*, begin-time, singleton (RFC 26).

Texts and events are the same as in flux-core's plugins (src/modules/job-manager/plugins): dependency-after.c,
begin-time.c, dependency-singleton.c.
"""

from __future__ import annotations

import errno
import math
from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker.jobs.job import JOBID_ANY
from pytest_flux.embedded.broker.jobs.singletons import SINGLETON, Singletons
from pytest_flux.environment import site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import changes
from pytest_flux.protocol.duration import parse_timestamp
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_state import COMPLETED, DEPEND, INACTIVE, NEW
from pytest_flux.protocol.jobspec import system_attributes

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.events import Events
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.protocol.jobtap import Jobtap
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_START, _FINISH, _SUCCESS, _FAILURE, _EXCEPT = (
    "after-start",
    "after-finish",
    "after-success",
    "after-failure",
    "after-except",
)
_AFTER = {
    "after": _START,
    "afterstart": _START,
    "afterany": _FINISH,
    "afterok": _SUCCESS,
    "afternotok": _FAILURE,
    "afterexcept": _EXCEPT,
}


class _After(NamedTuple):
    """A dependency of ``job`` on another job. ``is_repeated`` means that an earlier entry is the same."""

    job: Job
    kind: str
    description: str
    is_repeated: bool


def _reject(text: str) -> FluxError:
    return FluxError(errno.EINVAL, text)


def _explain_repetition(description: str) -> None:
    """flux-core adds a repeated dependency once, and fails when it tries to remove it for the second time."""
    explain(f"a job names the dependency {description} more than once, so it cannot run; remove the duplicate")


def _forgives_second_removal(job: Job) -> bool:
    """Removing a dependency again is harmless only while another one keeps the job in the state DEPEND."""
    return bool(job.dependencies) and site_environ.has(changes.REPEATED_DEPENDENCIES)


class Dependencies:
    """Adds the dependencies of a jobspec at submission, and removes each one when it is fulfilled."""

    def __init__(self, reactor: Reactor, table: JobTable, events: Events, jobtap: Jobtap) -> None:
        self._reactor = reactor
        self._table = table
        self._events = events
        self._jobtap = jobtap
        self._waiting: dict[int, list[_After]] = {}
        self._ended: deque[Job] = deque()
        self._timers: dict[int, list[Timer]] = {}
        self._singletons = Singletons(self._release_singleton)
        events.listen(self._event)
        events.listen_states(self._state)

    def check(self, job: Job) -> None:
        """Add the dependencies of a job. Raises FluxError EINVAL if one is invalid."""
        dependencies = system_attributes(job.jobspec).get("dependencies", [])
        if not isinstance(dependencies, list):
            raise _reject("dependencies object must be an array")
        seen: set[str] = set()
        for index, dependency in enumerate(dependencies):
            scheme = dependency.get("scheme") if isinstance(dependency, dict) else None
            if not isinstance(scheme, str):
                raise _reject(f"dependency[{index}] missing string scheme")
            value = dependency.get("value")
            if scheme in _AFTER and ".dependency-after" in self._jobtap:
                self._check_after(job, scheme, value, seen)
            elif scheme == "begin-time" and ".begin-time" in self._jobtap:
                self._check_begin_time(job, value, seen)
            elif scheme == SINGLETON and ".dependency-singleton" in self._jobtap:
                self._check_singleton(job, seen)
            else:
                raise _reject(f'dependency scheme "{scheme[:80]}" not supported')

    def _add(self, job: Job, description: str) -> None:
        if description not in job.dependencies:
            self._events.post(job, "dependency-add", {"description": description})

    def _remove(self, job: Job, description: str) -> None:
        if job.state in (NEW, DEPEND):
            self._events.post(job, "dependency-remove", {"description": description})

    # -- after*

    def _check_after(self, job: Job, scheme: str, value: object, seen: set[str]) -> None:
        kind = _AFTER[scheme]
        try:
            target_id = parse_fluid(value) if isinstance(value, str) else JOBID_ANY
        except ProtocolError:
            target_id = JOBID_ANY
        if target_id == JOBID_ANY:
            raise _reject(f'dependency: {scheme}: "{value}" is not a valid jobid')
        target = self._table.find(target_id)
        if target is None:
            raise _reject(f"dependency: {scheme}: id {value}: job not found")
        if target.userid != job.userid:
            raise _reject(f"{scheme}: Permission denied for job {value}")
        if scheme == "after":
            note = "dependency scheme 'after' is deprecated, use 'afterstart'"
            self._events.raise_exception(job, "dependency", 3, note)
        description = f"{kind}={value}"
        is_repeated = description in seen
        seen.add(description)
        is_over = target.state == INACTIVE or (kind == _START and target.was_started)
        if is_repeated and is_over and site_environ.has(changes.REPEATED_DEPENDENCIES):
            return
        if target.state == INACTIVE:
            self._check_inactive(target, kind, str(value))
            if is_repeated and job.state == NEW:
                raise _reject(f"rejected by job-manager dependency plugin: {description} is repeated")
        # As flux-core does, add the dependency even if it is already fulfilled, so that the log shows it.
        self._add(job, description)
        if is_over:
            self._remove(job, description)
        else:
            self._waiting.setdefault(target_id, []).append(_After(job, kind, description, is_repeated))

    @staticmethod
    def _check_inactive(target: Job, kind: str, value: str) -> None:
        if (kind != _FINISH and not target.was_allocated) or (kind == _START and not target.was_started):
            raise _reject(f"dependency: after: {value} never started")
        if kind == _SUCCESS and target.result != COMPLETED:
            raise _reject(f"dependency: afterok: job {value} failed or was canceled")
        if kind == _FAILURE and target.result == COMPLETED:
            raise _reject(f"dependency: afternotok: job {value} succeeded")
        if kind == _EXCEPT and not target.ended_by_exception:
            raise _reject(f"dependency: afterexcept: job {value}: no exception")

    def _release(self, target: Job, kinds: set[str]) -> None:
        waiting = self._waiting.pop(target.id, [])
        left = [after for after in waiting if after.kind not in kinds]
        if left:
            self._waiting[target.id] = left
        for after in waiting:
            if after.kind in kinds:
                self._fulfill(after)

    def _fulfill(self, after: _After) -> None:
        if after.is_repeated and _forgives_second_removal(after.job):
            return
        if after.is_repeated and not after.job.is_readonly:
            _explain_repetition(after.description)
            text = f"Failed to remove dependency {after.description}"
            self._events.raise_exception(after.job, "dependency", 0, text)
        else:
            self._remove(after.job, after.description)

    def _finish(self, target: Job) -> None:
        if target.id not in self._waiting:
            return
        note = "can never be satisfied"
        if not target.was_allocated:
            self._release(target, {_FINISH})
            note = "job never started"
        elif target.result == COMPLETED:
            self._release(target, {_FINISH, _SUCCESS})
        elif target.ended_by_exception:
            self._release(target, {_FINISH, _FAILURE, _EXCEPT})
        else:
            self._release(target, {_FINISH, _FAILURE})
        for after in self._waiting.pop(target.id, []):
            if not after.job.is_readonly:
                text = f"dependency {after.description} {note}"
                self._events.raise_exception(after.job, "dependency", 0, text)

    # -- begin-time

    def _check_begin_time(self, job: Job, value: object, seen: set[str]) -> None:
        try:
            begin = parse_timestamp(value) if isinstance(value, str) else -1.0
        except ProtocolError:
            begin = -1.0
        if begin < 0 or math.isinf(begin):
            raise _reject(f"Invalid begin-time={value}")
        description = f"begin-time={begin:.3f}"
        if description in seen:
            return
        seen.add(description)
        self._add(job, description)
        delay = max(0.0, begin - self._reactor.clock.time())
        timer = self._reactor.clock.call_later(delay, lambda: self._remove(job, description))
        timer.userid = job.userid
        self._timers.setdefault(job.id, []).append(timer)

    # -- singleton

    def _check_singleton(self, job: Job, seen: set[str]) -> None:
        if job.name is None:
            raise _reject("singleton jobs require a job name")
        if job.state == DEPEND:
            # The job was restored after a restart, and ``restored`` has counted it. If no other job blocks this job,
            # let it continue.
            self._singletons.advance(job)
        elif self._singletons.has_namesakes(job):
            if SINGLETON in seen:
                explain(
                    f"a job named {job.name} has the dependency singleton more than once, so it does not wait "
                    "for its turn, and may fail when that comes; remove the duplicate"
                )
            else:
                self._add(job, SINGLETON)
            seen.add(SINGLETON)
            self._singletons.enqueue(job)

    def admitted(self, job: Job) -> None:
        """Count an active job, because singletons wait for other jobs with the same name."""
        self._singletons.count(job)
        self._singletons.advance(job)

    def restored(self, job: Job) -> None:
        """Count an active job after a restart. If the job was waiting as a singleton, it continues to wait."""
        self._singletons.count(job)
        if job.name is not None and job.state == DEPEND and SINGLETON in job.dependencies:
            self._singletons.enqueue(job)

    def _release_singleton(self, job: Job) -> None:
        if job.state == NEW or SINGLETON in job.dependencies:
            self._remove(job, SINGLETON)
        elif not _forgives_second_removal(job) and not job.is_readonly:
            self._events.raise_exception(job, "dependency", 0, "failed to remove singleton dependency")

    # -- events of jobs

    def _event(self, job: Job, event: Event, _: bool) -> None:
        if event["name"] == "start" and job.id in self._waiting:
            self._release(job, {_START})

    def _state(self, job: Job, before: int) -> None:
        if before == DEPEND:
            for timer in self._timers.pop(job.id, []):
                timer.cancel()
        if job.state == INACTIVE:
            self._handle_end(job)

    def _handle_end(self, job: Job) -> None:
        # One job's end can end a chain of thousands. Only the outermost call works, so that the stack stays flat.
        self._ended.append(job)
        if len(self._ended) > 1:
            return
        try:
            while self._ended:
                self._finish(self._ended[0])
                self._singletons.count_down(self._ended[0])
                self._ended.popleft()
        finally:
            self._ended.clear()

    def forget(self, job: Job) -> None:
        """Drop all dependencies of a job that was refused."""
        for timer in self._timers.pop(job.id, []):
            timer.cancel()
        for target, waiting in list(self._waiting.items()):
            self._waiting[target] = [after for after in waiting if after.job is not job]
        self._singletons.forget(job)

    def query(self, plugin: str) -> dict[str, Any]:
        """The information about a plugin that ``flux jobtap query`` shows."""
        if plugin == ".dependency-after":
            dependencies = [
                {"id": target, "depid": after.job.id, "type": after.kind, "description": after.description}
                for target, waiting in self._waiting.items()
                for after in waiting
            ]
            return {"dependencies": dependencies}
        if plugin == ".dependency-singleton":
            return self._singletons.query()
        return {}
