"""`job-info`: give the job's user and the instance owner access to the job's data in the KVS."""

from __future__ import annotations

import errno
import json
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.jobs.follow import (
    INITIAL_SENTINEL,
    UPDATES,
    WAIT_FOR_CREATION,
    Follower,
    GuestFollower,
    UpdateFollower,
    apply_update,
)
from pytest_flux.embedded.broker.jobs.job import Job, authorize
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import kvs_key

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.manager import JobManager
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.protocol.eventlog import Event

_JSON_DECODE, _CURRENT = 1, 2


class JobInfoService(Service):
    """Looks up values, and sends event logs and updates to clients."""

    name = "job-info"

    def __init__(self, router: Router, log: BrokerLog, manager: JobManager, kvs: Kvs) -> None:
        super().__init__(router, log)
        self._table = manager.table
        self._kvs = kvs
        # The index by job and request finds a follower fast: a client may cancel thousands of requests together.
        self._followers: dict[int, dict[Request, Follower]] = {}
        self._update_followers: dict[Request, UpdateFollower] = {}
        manager.events.listen(self._event)

    def _job(self, request: Request, text: str | None = None) -> Job:
        job = self._table.find(request.field("id", int))
        if job is None:
            # Read the log, because the KVS may contain jobs that the job manager does not know.
            self._events_of(request, request.field("id", int))
            raise FluxError(errno.ENOENT, text)
        authorize(request, job, "access is restricted to job/instance owner")
        return job

    def _events_of(self, request: Request, job_id: int) -> list[Event]:
        """The events of a job; empty if it has no log. FluxError EINVAL if the log cannot be read."""
        try:
            text = self._kvs.lookup(kvs_key(job_id, "eventlog")).decode("utf-8", "surrogateescape")
        except FluxError:
            return []
        if races.active is not None:
            text = races.active.eventlog(request.message, job_id, text)
        try:
            events = decode_eventlog(text)
            int(events[0]["context"]["userid"])
        except ProtocolError, LookupError, TypeError, ValueError:
            raise FluxError(errno.EINVAL, "error parsing eventlog") from None
        return events

    # -- looking up

    @method("lookup", roles=ALL)
    def lookup(self, request: Request) -> Answer:
        """``{id, keys: [str], flags}`` → ``{id, <key>: value}``."""
        keys, flags = request.field("keys", list), request.field("flags", int)
        if flags & ~(_JSON_DECODE | _CURRENT):
            raise FluxError(errno.EPROTO, "lookup request rejected with invalid flag")
        if not all(isinstance(key, str) for key in keys):
            raise FluxError(errno.EPROTO)
        job = self._job(request, "invalid job id")
        answer: dict[str, Any] = {"id": job.id}
        for key in keys:
            answer[key] = self._value(request, job, key, flags)
        return answer

    def _value(self, request: Request, job: Job, key: str, flags: int) -> Any:  # noqa: ANN401
        try:
            text = self._kvs.lookup(kvs_key(job.id, key)).decode("utf-8", "surrogateescape")
        except FluxError as error:
            reason = "key not found" if error.errnum == errno.ENOENT else error.strerror
            raise FluxError(error.errnum, f"{key}: {reason}") from None
        if not text:
            raise FluxError(errno.EPROTO, f"{key}: value is unexpectedly empty")
        if key == "eventlog" and races.active is not None:
            return races.active.eventlog(request.message, job.id, text)
        if key == "guest.output" and races.active is not None:
            return races.active.output(request.message, job.id, text)
        if key not in UPDATES or not flags:
            return text
        try:
            value: dict[str, Any] = json.loads(text)
        except ValueError as error:
            raise FluxError(errno.EINVAL, f"{key}: {error}") from None
        if flags & _CURRENT:
            for event in self._events_of(request, job.id):
                apply_update(key, value, event)
        return value if flags & _JSON_DECODE else json.dumps(value, ensure_ascii=False)

    @method("update-lookup", roles=ALL)
    def update_lookup(self, request: Request) -> Answer:
        """``{id, key: "R", flags: 0}`` → ``{id, R}``, including updates."""
        key = request.field("key", str)
        if request.field("flags", int):
            raise FluxError(errno.EPROTO, "update-lookup request rejected with invalid flag")
        if key != "R":
            raise FluxError(errno.EINVAL, "update-lookup unsupported key specified")
        job = self._job(request, "invalid job id")
        return {"id": job.id, key: self._value(request, job, key, _JSON_DECODE | _CURRENT)}

    # -- following

    @method("eventlog-watch", roles=ALL, waits=True)
    def eventlog_watch(self, request: Request) -> Later:
        """``{id, path, flags, batch?}``, streaming → ``{event: line}`` for each event.

        With ``batch``, which flux-core ignores, one response may contain several lines. If a program writes short
        lines, a response for each line would consist mostly of message headers.
        """
        path, flags = request.field("path", str), request.field("flags", int)
        if flags & ~(WAIT_FOR_CREATION | INITIAL_SENTINEL):
            raise FluxError(errno.EPROTO, "eventlog-watch request rejected with invalid flag")
        request.require_streaming("eventlog-watch request rejected without streaming RPC flag")
        job = self._job(request)
        kind = GuestFollower if path.startswith("guest.") else Follower
        follower = kind(self._kvs, request, job, path, self._over)
        self._followers.setdefault(job.id, {})[request] = follower
        self.hold(request)
        follower.begin()
        return LATER

    def _over(self, follower: Follower) -> None:
        self.release(follower.request)
        followers = self._followers.get(follower.job.id, {})
        followers.pop(follower.request, None)
        if not followers:
            self._followers.pop(follower.job.id, None)

    @method("eventlog-watch-cancel", roles=ALL)
    def eventlog_watch_cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the stream with this tag."""
        return self.cancel(request)

    @method("credit")
    def credit(self, request: Request) -> Answer:
        """``{matchtag, size}``: the client of this request has read ``size`` bytes. There is no response."""
        for followers in list(self._followers.values()):
            for follower in list(followers.values()):
                follower.flow.credit(request)
        return None

    @method("update-watch", roles=ALL, waits=True)
    def update_watch(self, request: Request) -> Later:
        """``{id, key: R|jobspec, flags: 0}``, streaming → ``{<key>: object}``, and again after each update."""
        key = request.field("key", str)
        if request.field("flags", int):
            raise FluxError(errno.EPROTO, "update-watch request rejected with invalid flag")
        request.require_streaming("update-watch request rejected without streaming RPC flag")
        if key not in UPDATES:
            raise FluxError(errno.EINVAL, "update-watch unsupported key specified")
        job = self._job(request)
        follower = UpdateFollower(
            self._kvs, request, job, self._value(request, job, key, _JSON_DECODE), self._update_over
        )
        self._update_followers[request] = follower
        self.hold(request)
        follower.begin()
        return LATER

    def _update_over(self, request: Request) -> None:
        self._update_followers.pop(request, None)
        self.release(request)

    @method("update-watch-cancel", roles=ALL)
    def update_watch_cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the stream with this tag."""
        return self.cancel(request)

    def abandoned(self, request: Request) -> None:
        """Stop following, because the client has disconnected or cancelled its request."""
        updates = self._update_followers.pop(request, None)
        if updates is not None:
            updates.stop()
        follower = self._followers.get(request.field("id", int), {}).get(request)
        if follower is not None:
            follower.stop()
            self._over(follower)

    def _event(self, job: Job, event: Event, _: bool) -> None:
        name = event["name"]
        if job.id in self._followers:
            for follower in list(self._followers[job.id].values()):
                follower.changed(name)

    @method("stats-get")
    def stats_get(self, request: Request) -> Answer:
        """→ the number of lookups and of followed logs."""
        followers = [follower for each in self._followers.values() for follower in each.values()]
        guests = sum(isinstance(follower, GuestFollower) for follower in followers)
        return {
            "lookups": 0,
            "watchers": len(followers),
            "guest_watchers": guests,
            "update_lookups": 0,
            "update_watchers": len(self._update_followers),
        }
