"""The state machine of jobs (RFC 21): events change a job, and its new state determines the next action.

The problem: clients, the scheduler, the executor, timers and other jobs can all change a job. But after a restart,
only its event log in the KVS is left. So jobs may only be changed by events, and an event must have the same effect
when it is posted and when it is replayed.

A class for each state would distribute the code for one event over many classes. So we do the same as flux-core's C
code, which has one function that distinguishes events, and another that distinguishes states
(src/modules/job-manager/event.c). Here, these two parts are independent of each other:

* ``apply_event`` changes a job as an event says, and does nothing else. It does not depend on the time or on other
  parts, so restart and postmortem use it to replay logs. ``_CHANGES`` has a function for each event that carries
  data; the next state comes from ``protocol.job_state.next_state``.
* ``Events`` acts: after each event, it does what the job's new state requires (``act``): post the next event, queue
  the job for the scheduler, start it, retire it.

What must stay true:

* The events of one job are processed one by one. An action may post further events for the same job. These wait in
  ``job.queued_events`` until the current event has been applied, the listeners have been called, and the action is
  finished.
* ``act`` may be called at any time, and repeatedly: each action checks what has already been done (``depend_posted``,
  ``free_posted``, ``start_pending``, ``is_queued``) and which events are queued.
* A ``StateWait`` holds a job in DEPEND or PRIORITY without an event, and calls ``resume`` when it is over.
* Prolog and epilog events hold a job in RUN or CLEANUP: ``perilogs`` counts those that are not finished.
* Listeners are called after an event was applied and before the action. They may change the job only by posting
  events. If a listener raises an exception, that is reported (see pytest_flux.reactor.reactor), and the job
  continues.
* The events of a submission are applied immediately, but the job continues only when they are in the KVS (``admit``).
  So if a client sees a job anywhere, it also finds the job in the KVS.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.protocol import job_state
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import Event, encode_event, make_event
from pytest_flux.protocol.job_state import (
    CLEANUP,
    DEPEND,
    INACTIVE,
    NEW,
    PRIORITY,
    PRIORITY_MAX,
    PRIORITY_MIN,
    RUN,
    RUNNING,
    SCHED,
    URGENCY_EXPEDITE,
    URGENCY_HOLD,
    next_state,
)
from pytest_flux.protocol.message import encode_json

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.embedded.broker.jobs.state_wait import StateWait
    from pytest_flux.embedded.broker.jobs.store import Batch
    from pytest_flux.reactor.reactor import Reactor

Listener = Callable[["Job", Event, bool], None]
"""Called with each event after it was applied. The last argument says whether the event is written to the KVS."""

_TIMES = {
    job_state.DEPEND: "t_depend",
    job_state.PRIORITY: "t_priority",
    job_state.SCHED: "t_sched",
    job_state.RUN: "t_run",
    job_state.CLEANUP: "t_cleanup",
    job_state.INACTIVE: "t_inactive",
}
# If a job returns to one of these states, it keeps the time of its first visit, as in flux-core's job-list.
_FIRST_TIME_COUNTS = frozenset((job_state.PRIORITY, job_state.SCHED))


def apply_event(job: Job, event: Event) -> None:
    """Change ``job`` as an event says (flux-core's event_job_update). ProtocolError if the event is invalid."""
    name, context = event["name"], event.get("context") or {}
    before = job.state
    try:
        change = _CHANGES.get(name)
        if change is not None:
            change(job, event, context)
        after = next_state(before, name, context)
    except (KeyError, TypeError, AttributeError, ValueError, OverflowError) as error:
        raise ProtocolError(f"malformed event ({error!r})", name[:80]) from None
    if after != before:
        _enter(job, after, event["timestamp"])


def _enter(job: Job, state: int, timestamp: float) -> None:
    if job.state == SCHED and state == PRIORITY:
        job.states_mask &= ~SCHED
    job.state = state
    job.states_mask |= state
    time = _TIMES[state]
    if state not in _FIRST_TIME_COUNTS or not getattr(job, time):
        setattr(job, time, timestamp)


def _submit(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.t_submit = event["timestamp"]
    job.urgency = int(context["urgency"])
    job.userid = int(context["userid"])
    job.flags = int(context["flags"])


def _invalidate(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.is_readonly = True


def _update_jobspec(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.update_jobspec(context)


def _update_resources(job: Job, event: Event, context: dict[str, Any]) -> None:
    resources = job.R
    if resources is None:
        raise ValueError("no resources yet")
    resources["execution"]["expiration"] = context["expiration"]
    job.set_resources(resources)


def _add_dependency(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.had_dependencies = True
    if context["description"] not in job.dependencies:
        job.dependencies.append(context["description"])


def _remove_dependency(job: Job, event: Event, context: dict[str, Any]) -> None:
    if context["description"] in job.dependencies:
        job.dependencies.remove(context["description"])


def _set_flags(job: Job, event: Event, context: dict[str, Any]) -> None:
    for flag in context["flags"]:
        if flag == "debug":
            job.flags |= job_state.FLAG_DEBUG
        elif flag == "immutable":
            job.is_immutable = True
        elif flag != "alloc-bypass":
            raise ValueError(f"unknown flag {flag}")


def _memo(job: Job, event: Event, context: dict[str, Any]) -> None:
    merge_annotations(job, {"user": context})


def _annotations(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.annotations = context["annotations"]


def _priority(job: Job, event: Event, context: dict[str, Any]) -> None:
    if job.state in (PRIORITY, SCHED):
        job.priority = int(context["priority"])


def _urgency(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.urgency = int(context["urgency"])


def _exception(job: Job, event: Event, context: dict[str, Any]) -> None:
    severity, kind = int(context["severity"]), str(context["type"])
    if job.exception_type is None or severity < job.exception_severity:
        job.exception_type, job.exception_severity = kind, severity
        job.exception_note = str(context.get("note", ""))
    if severity == 0 and not job.ended_by and job.state not in (NEW, INACTIVE):
        job.ended_by = "exception"


def _alloc(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.has_resources = job.was_allocated = True
    if context.get("annotations"):
        job.annotations = context["annotations"]


def _start(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.was_started = True


def _finish(job: Job, event: Event, context: dict[str, Any]) -> None:
    status = int(context["status"])
    if not -1 << 31 <= status < 1 << 31:
        raise ValueError(f"invalid wait status: {status}")
    job.wait_status = status
    fatal = job.exception_type is not None and job.exception_severity == 0
    job.succeeded = job.wait_status == 0 and not fatal
    if job.state == job_state.RUN and not job.ended_by:
        job.ended_by = "finish"


def _release(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.was_released = job.was_released or context["final"] is True


def _free(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.has_resources = False


def _perilog_start(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.perilogs += 1


def _perilog_finish(job: Job, event: Event, context: dict[str, Any]) -> None:
    job.perilogs = max(0, job.perilogs - 1)


_CHANGES = {
    "submit": _submit,
    "invalidate": _invalidate,
    "jobspec-update": _update_jobspec,
    "resource-update": _update_resources,
    "dependency-add": _add_dependency,
    "dependency-remove": _remove_dependency,
    "set-flags": _set_flags,
    "memo": _memo,
    "annotations": _annotations,
    "priority": _priority,
    "urgency": _urgency,
    "exception": _exception,
    "alloc": _alloc,
    "start": _start,
    "finish": _finish,
    "free": _free,
    "release": _release,
    "prolog-start": _perilog_start,
    "prolog-finish": _perilog_finish,
    "epilog-start": _perilog_start,
    "epilog-finish": _perilog_finish,
}


def merge_annotations(job: Job, changes: dict[str, Any]) -> None:
    """Merge ``changes`` into a job's annotations, recursively. Null removes a member, and so does an empty object."""
    job.annotations = _merged(job.annotations or {}, changes) or None


def _merged(present: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    merged = dict(present)
    for key, value in changes.items():
        if isinstance(value, dict):
            below = merged.get(key)
            value = _merged(below if isinstance(below, dict) else {}, value) or None
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = value
    return merged


class Scheduling(Protocol):
    """The interface to the scheduler's queue."""

    def enqueue(self, job: Job) -> None:
        """Add a job in SCHED to the scheduler's queue."""

    def dequeue(self, job: Job) -> None:
        """Remove a job from the scheduler's queue, if it is there."""

    def free(self, job: Job) -> None:
        """Return a job's resources to the scheduler."""


class Events:
    """Applies events in order, calls the listeners, and performs the actions of the new states.

    ``owner`` is the user id of the instance owner.
    """

    def __init__(self, reactor: Reactor, table: JobTable, batch: Batch, router: Router, owner: int) -> None:
        self.owner = owner
        self._reactor = reactor
        self._table = table
        self._batch = batch
        self._clock = reactor.clock
        self._router = router
        self._listeners: list[Listener] = []
        self._state_listeners: list[Callable[[Job, int], None]] = []
        self._delay_listeners: list[Callable[[Job], object]] = []
        # The site's ``state-wait`` for DEPEND and PRIORITY, if it has one.
        self.state_waits: dict[int, StateWait] = {}
        # Computes the priority of a job that is neither held nor expedited. A site's banks replace it.
        self.compute_priority: Callable[[Job], int] = lambda job: job.urgency
        self._scheduling: Scheduling
        self._start: Callable[[Job], None]
        self._retire: Callable[[Job], None]
        self._actions: dict[int, Callable[[Job], None]] = {
            DEPEND: self._on_depend,
            PRIORITY: self._on_priority,
            SCHED: self._on_sched,
            RUN: self._on_run,
            CLEANUP: self._on_cleanup,
            INACTIVE: self._on_inactive,
        }

    def connect(self, scheduling: Scheduling, start: Callable[[Job], None], retire: Callable[[Job], None]) -> None:
        """Set the functions that perform actions. They belong to objects that are created after this object."""
        self._scheduling = scheduling
        self._start = start
        self._retire = retire

    def listen(self, listener: Listener) -> None:
        """Call ``listener`` for each event of every job from now on."""
        self._listeners.append(listener)

    def listen_states(self, listener: Callable[[Job, int], None]) -> None:
        """Call ``listener`` with a job and its former state whenever the state changes."""
        self._state_listeners.append(listener)

    def listen_delays(self, listener: Callable[[Job], object]) -> None:
        """Call ``listener`` with a job as soon as only ``state-wait`` keeps it from SCHED."""
        self._delay_listeners.append(listener)

    def post(self, job: Job, name: str, context: dict[str, Any] | None = None, *, commit: bool = True) -> None:
        """Post an event. If another event of the same job is being processed, the new one is queued.

        Raises FluxError EROFS if the job's log is closed, and ProtocolError if the event is invalid.
        """
        if job.is_readonly:
            raise FluxError(errno.EROFS)
        event = make_event(name, context, timestamp=self._clock.time())
        job.queued_events.append((event, commit))
        if len(job.queued_events) == 1 and not job.is_held:
            self.drain(job)

    def raise_exception(
        self,
        job: Job,
        kind: str,
        severity: int,
        note: str = "",
        userid: int | None = None,
        wait_status: int | None = None,
    ) -> None:
        """Post an exception, and publish it as flux-core does (src/modules/job-manager/raise.c)."""
        context: dict[str, Any] = {"type": kind, "severity": severity, "note": note}
        context["userid"] = self.owner if userid is None else userid
        published = {"id": job.id, "type": kind, "severity": severity}
        if wait_status is not None:
            context["wait_status"] = published["wait_status"] = wait_status
        self.post(job, "exception", context)
        self._router.publish("job-exception", encode_json(published), private=True)

    def drain(self, job: Job) -> None:
        """Process all queued events of a job."""
        queued = job.queued_events
        while queued and not job.is_readonly:
            event, commit = queued[0]
            try:
                self._process(job, event, commit)
            except Exception:
                # Drop the event that failed, and report the error to the caller. Process the remaining events in the
                # next round of the reactor.
                queued.popleft()
                if queued:
                    self._reactor.call_soon(partial(self.drain, job))
                raise
            queued.popleft()
        queued.clear()

    def admit(self, job: Job, lost: Callable[[Job], None]) -> None:
        """Apply the queued events of a job that has passed all checks, and write them to the KVS.

        Until these events are in the KVS, new events of the job are queued. If the commit fails, ``lost`` is called.
        """
        waiting = list(job.queued_events)
        job.queued_events.clear()
        for event, commit in waiting:
            self._process(job, event, commit)

        def release(errnum: int) -> None:
            job.is_held = False
            if errnum:
                lost(job)
            else:
                self.drain(job)

        self._batch.afterwards(release)

    def _process(self, job: Job, event: Event, commit: bool) -> None:
        before = job.state
        apply_event(job, event)
        if commit:
            line = encode_event(event)
            job.record(line)
            self._batch.append(job.id, line)
        # Do not use Reactor.call here: it would make a listener that ignores the event four times as slow.
        for listener in self._listeners:
            try:
                listener(job, event, commit)
            except Exception as error:  # noqa: BLE001
                self._report(error, listener)
        if job.state != before:
            self._table.running += bool(job.state & RUNNING) - bool(before & RUNNING)
            if before in self.state_waits:
                self.state_waits[before].forget(job)
            for state_listener in self._state_listeners:
                try:
                    state_listener(job, before)
                except Exception as error:  # noqa: BLE001
                    self._report(error, state_listener)
        self.act(job)

    def _report(self, error: Exception, callback: object) -> None:
        if self._reactor.on_error is None:
            raise error
        self._reactor.on_error(error, callback)

    def act(self, job: Job) -> None:
        """Perform the action of the job's state. If the action fails, end the job, which would otherwise hang."""
        action = self._actions.get(job.state)
        if action is None:
            return
        try:
            action(job)
        except Exception as error:  # noqa: BLE001
            self._report(error, action)
            if job.state not in (CLEANUP, INACTIVE):
                self.raise_exception(job, "exec", 0, f"internal error: {error!r}")

    def resume(self, job: Job) -> None:
        """Like ``act``, for a job that no event has changed. The action ends before its events are processed."""
        was_held, job.is_held = job.is_held, True
        try:
            self.act(job)
        finally:
            job.is_held = was_held
        if not was_held:
            self.drain(job)

    def _is_queued(self, job: Job, name: str) -> bool:
        # Unless the job is held, the first event in the queue is the one being processed.
        has_more = job.is_held or len(job.queued_events) > 1
        return has_more and any(event["name"] == name for event, _ in job.queued_events)

    def _delays(self, job: Job, since: float) -> bool:
        """Whether ``state-wait`` keeps a job in the state that it entered at the time ``since``."""
        wait = self.state_waits.get(job.state)
        if wait is None or not wait.delays(job, self._clock.time() - since):
            return False
        if not job.was_delayed:
            job.was_delayed = True
            for listener in self._delay_listeners:
                listener(job)
        return True

    def _on_depend(self, job: Job) -> None:
        if job.dependencies or job.depend_posted or self._is_queued(job, "dependency-add"):
            return
        if not self._delays(job, job.t_depend):
            job.depend_posted = True
            self.post(job, "depend")

    def _on_priority(self, job: Job) -> None:
        # An update or a restart leads from SCHED back to PRIORITY. Such a job has waited here before.
        if not job.t_sched and self._delays(job, job.t_priority):
            return
        # Set the priority only after the last queued event, because queued events may change the urgency.
        if len(job.queued_events) < 2:
            self._prioritize(job)
        self._scheduling.dequeue(job)

    def _prioritize(self, job: Job) -> None:
        """Derive the priority from the urgency (flux-core's plugin priority-default)."""
        if job.urgency == URGENCY_HOLD:
            priority = PRIORITY_MIN
        elif job.urgency == URGENCY_EXPEDITE:
            priority = PRIORITY_MAX
        else:
            priority = self.compute_priority(job)
        self.post(job, "priority", {"priority": priority})

    def _on_sched(self, job: Job) -> None:
        self._scheduling.enqueue(job)

    def _on_run(self, job: Job) -> None:
        if not job.perilogs and not self._is_queued(job, "prolog-start"):
            self._start(job)

    def _on_cleanup(self, job: Job) -> None:
        self._scheduling.dequeue(job)
        if job.start_pending or job.perilogs or self._is_queued(job, "epilog-start"):
            return
        if job.has_resources and not job.free_posted:
            job.free_posted = True
            self._scheduling.free(job)
            self.post(job, "free")
        elif not job.has_resources and not self._is_queued(job, "clean"):
            self.post(job, "clean")

    def _on_inactive(self, job: Job) -> None:
        job.is_readonly = True
        self._retire(job)


# The journal: it sends all events of all jobs to the clients that request them (flux-core's journal.c).


def _event_filter(request: Request) -> Callable[[str], bool]:
    """A function that tells whether a request selects the events with a name. Raises FluxError EPROTO."""
    payload = request.json()
    for key in ("allow", "deny"):
        if not isinstance(payload.get(key, {}), dict):
            raise FluxError(errno.EPROTO, f"job-manager.events {key} should be an object")
    allow, deny = payload.get("allow"), payload.get("deny", {})
    return lambda name: (allow is None or name in allow) and name not in deny


class Journal:
    """Sends past events to each listener, then a sentinel, then each new event."""

    def __init__(self, table: JobTable, events: Events) -> None:
        self._table = table
        self._listeners: dict[Request, Callable[[str], bool]] = {}
        self.count = 0
        events.listen(self._event)

    def __len__(self) -> int:
        return len(self._listeners)

    def add(self, request: Request) -> None:
        """Add a listener. Raises FluxError EPROTO if the request is not a streaming one."""
        request.require_streaming("job-manager.events requires streaming RPC flag")
        wants = _event_filter(request)
        full = request.field("full", bool, False)
        jobs = list(self._table.active.values())
        if full:
            jobs = [*self._table.inactive.values(), *jobs]
        for job in jobs:
            request.respond(self._past(job, wants))
        request.respond({"id": -1, "events": []})
        self._listeners[request] = wants

    @staticmethod
    def _past(job: Job, wants: Callable[[str], bool]) -> dict[str, Any]:
        answer: dict[str, Any] = {
            "id": job.id,
            "events": [event for event in job.eventlog if wants(event["name"])],
            "jobspec": job.jobspec,
        }
        if (resources := job.R) is not None:
            answer["R"] = resources
        return answer

    def remove(self, request: Request) -> None:
        """Remove a listener that has disconnected or cancelled its request."""
        self._listeners.pop(request, None)

    def _event(self, job: Job, event: Event, _: bool) -> None:
        self.count += 1
        if not self._listeners:
            return
        answer: dict[str, Any] = {"id": job.id, "events": [event]}
        if event["name"] == "submit":
            answer["jobspec"] = job.jobspec
        elif event["name"] == "alloc":
            answer["R"] = job.R
        for request, wants in list(self._listeners.items()):
            if wants(event["name"]):
                request.respond(answer)
