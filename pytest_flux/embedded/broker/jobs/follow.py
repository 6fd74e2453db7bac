"""Follow event logs in the KVS, for ``job-info.eventlog-watch`` (flux-core's job-info/watch.c, guest_watch.c)."""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.core.flow import WIDE, Flow
from pytest_flux.embedded.broker.kvs.namespace import PRIMARY
from pytest_flux.embedded.broker.kvs.tree import STREAM, WAITCREATE, WATCH, WATCH_APPEND, WATCH_INITIAL_SENTINEL
from pytest_flux.embedded.broker.kvs.watch import Watch
from pytest_flux.embedded.broker.races.reports import report_lost
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import decode_event, decode_eventlog
from pytest_flux.protocol.fluid import kvs_key, kvs_namespace
from pytest_flux.protocol.job_state import INACTIVE
from pytest_flux.protocol.jobspec import set_path
from pytest_flux.protocol.message import encode_json

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.protocol.treeobj import TreeObject

WAIT_FOR_CREATION, INITIAL_SENTINEL = 1, 2
"""The flags of ``eventlog-watch``."""

# flux-core stores these logs in many blobs, so overwriting one shortens its list of blobs, and its watchers fail. We
# combine events, so a log may have only one blob to begin with: its watchers must compare blobs to notice.
_COMBINED = ("eventlog", "guest.exec.eventlog", "guest.output")


class Follower:
    """Sends one log of a job to one client. ``over`` is called after the last event.

    If a client reads slowly, the rest of the log stays in the KVS until the client has read the events that were
    sent.
    """

    def __init__(self, kvs: Kvs, request: Request, job: Job, path: str, over: Callable[[Follower], None]) -> None:
        self.request = request
        self.flow = Flow(request, self._resume, WIDE)
        self.job = job
        self.path = path
        self._kvs = kvs
        self._flags = request.field("flags", int)
        # Send the events of the main log one by one, because `_send` must find the last event, which ends the stream.
        self._in_batches = path != "eventlog" and request.field("batch", bool, False)
        self._over = over
        self._watch: Watch | None = None
        self._namespace = PRIMARY
        self._lines: deque[bytes] = deque()
        self._parts = 0
        self._end: int | None = None
        self._marked = self._is_held = False

    def begin(self) -> None:
        """Send the past events, then each new event."""
        self._follow(PRIMARY, kvs_key(self.job.id, self.path))

    def _follow(self, namespace: str, key: str) -> None:
        flags = WATCH | WATCH_APPEND
        if self._flags & WAIT_FOR_CREATION:
            flags |= WAITCREATE
        if self._flags & INITIAL_SENTINEL:
            flags |= WATCH_INITIAL_SENTINEL
        self._look(namespace, key, flags)

    def _look(self, namespace: str, key: str, flags: int) -> None:
        self._namespace = namespace
        self._watch = Watch(
            key,
            flags,
            self._kvs.credentials,
            self._tell,
            self._ended,
            is_open=self._is_open,
            first=self._parts,
            compares=self.path in _COMBINED,
        )
        self._kvs.add_watch(namespace, self._watch)

    def _is_open(self) -> bool:
        return self.flow.is_open and not self._lines

    def _resume(self) -> None:
        self._send()
        if self._watch is not None and self._is_open():
            self._kvs.resume_watch(self._namespace, self._watch)

    def stop(self) -> None:
        """Stop, and do not answer the request any more."""
        self._lines.clear()
        self._is_held = False
        self._leave()

    def _leave(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            # Remember how many parts of the value were sent, to continue after them.
            self._parts = watch.count
            if not watch.finished:
                self._kvs.unwatch(self._namespace, watch)

    def changed(self, event: str) -> None:
        """Called after each event of the job. Subclasses override this."""

    def _tell(self, value: TreeObject | None) -> None:
        if value is None:
            self._mark()
        elif self._in_batches:
            self._lines.append(value.value())
            self._send()
        else:
            # Do not use splitlines(): events may contain other characters that Python treats as line ends.
            *lines, rest = value.value().split(b"\n")
            self._lines.extend(line + b"\n" for line in lines)
            if rest:
                self._lines.append(rest)
            self._send()

    def _mark(self) -> None:
        if self._flags & INITIAL_SENTINEL and not self._marked:
            self._marked = True
            self.request.respond()

    def _end_hold(self) -> None:
        if self._is_held:
            self._is_held = False
            self._resume()

    def _send(self) -> None:
        """Send as many lines as flow control allows now."""
        if races.active is not None and self.path == "eventlog":
            self._is_held = self._is_held or races.active.holds_watcher(self.job.id, self._end_hold)
            if self._is_held:
                return
        if races.active is not None and self.path == "guest.output" and self._lines:
            races.active.output_sent(self.job.id)
        while self._lines and self.flow.is_open:
            line = self._lines.popleft().decode("utf-8", "surrogatepass")
            if self.path == "guest.exec.eventlog" and _names_foreign_service(line, self.job.userid):
                self._fail(errno.EINVAL, "shell.init event has an invalid service name")
                return
            self.flow.send(encode_json({"event": line}))
            if '"clean"' in line and self._is_end(line):
                self._mark()
                self._finish()
                return
        if self._end is not None and not self._lines:
            self._fail(self._end)

    def _is_end(self, line: str) -> bool:
        if self.path != "eventlog":
            return False
        try:
            return bool(decode_event(line)["name"] == "clean")
        except ProtocolError:
            return False

    def _ended(self, error: FluxError | None) -> None:
        self._leave()
        self._end = errno.ENODATA if error is None else error.errnum
        self._send()

    def _finish(self) -> None:
        self._fail(errno.ENODATA)

    def _fail(self, errnum: int, text: str | None = None) -> None:
        self.stop()
        self._over(self)
        self.request.error(errnum, text)


def _names_foreign_service(lines: str, userid: int) -> bool:
    """Whether a ``shell.init`` would make tools send their requests to a service that is not the job's user's."""
    if '"shell.init"' not in lines or not site_environ.has(changes.CHECKED_SHELL_SERVICE):
        return False
    try:
        events = decode_eventlog(lines)
    except ProtocolError:
        return False
    services = [event.get("context", {}).get("service") for event in events if event["name"] == "shell.init"]
    return not all(isinstance(name, str) and name.startswith(f"{userid}-") for name in services)


_OF_SHELLS = ("guest.input", "guest.output")


class GuestFollower(Follower):
    """Sends a log below ``guest.``.

    While the job is running, the log may be in the job's own namespace (RFC 16, "Guest KVS Namespace"), or already in
    its final place. After the final release event, the log is complete and in its final place.
    """

    _is_complete = False

    def _look(self, namespace: str, key: str, flags: int) -> None:
        # Job shells create this log a moment after the start of the job. flux-core does not wait for it, but a client
        # that is not racing would find it there.
        is_racing = races.active is not None and races.active.lacks_shell_logs(self.request.message, self.job.id)
        if self.path in _OF_SHELLS and not self._is_complete and not is_racing:
            flags |= WAITCREATE
        super()._look(namespace, key, flags)

    def begin(self) -> None:
        """See Follower. If the job has not started, wait for its start: its namespace does not exist before that."""
        if self.job.was_released:
            self._complete()
        elif self.job.state == INACTIVE:
            self._finish()
        elif self.job.was_started:
            self._begin()

    def _begin(self) -> None:
        namespace = kvs_namespace(self.job.id)
        if any(each.name == namespace for each in self._kvs.namespaces()):
            self._follow(namespace, self.path.removeprefix("guest."))
        else:
            self._follow(PRIMARY, kvs_key(self.job.id, self.path))

    def changed(self, event: str) -> None:
        """See Follower."""
        if event == "start" and self._watch is None:
            self._begin()
        elif event == "release" and self.job.was_released:
            self._complete()
        elif event == "clean" and not self._is_complete:
            self._finish()

    def _ended(self, error: FluxError | None) -> None:
        if error is not None and error.errnum == errno.ENOTSUP and not self.job.was_released:
            # The job's namespace was removed, and its content is now in the job's directory.
            self._leave()
            return
        is_missing = error is not None and error.errnum == errno.ENOENT
        if is_missing and self.path in _OF_SHELLS and not self._is_complete and races.active is not None:
            report_lost(races.steps.START, self.request.message, self.job.id)
        super()._ended(error)

    def _complete(self) -> None:
        """Send the rest of a complete log from its final place.

        The log has the same parts there as in the job's own namespace, so the number of sent parts tells where to
        continue.
        """
        self._is_complete = True
        self._leave()
        self._look(PRIMARY, kvs_key(self.job.id, self.path), STREAM)

    def _fail(self, errnum: int, text: str | None = None) -> None:
        if self._is_complete and errnum == errno.ENODATA:
            self._mark()
        super()._fail(errnum, text)


UPDATES = {"R": "resource-update", "jobspec": "jobspec-update"}
"""For each key of a job, the event that updates it."""


def apply_update(key: str, value: dict[str, Any], event: Event) -> bool:
    """If an event updates ``key``, apply the event to ``value``, and return True. ``key`` is "R" or "jobspec"."""
    if event["name"] != UPDATES[key]:
        return False
    for path, update in event.get("context", {}).items():
        if key == "jobspec":
            set_path(value, path, update)
        elif path == "expiration":
            set_path(value, "execution.expiration", update)
    return True


class UpdateFollower:
    """Sends R or a jobspec to one client, and again after each update, until the job is inactive.

    As in flux-core, other programs may write updates to the log in the KVS. So updates are read from the log, not
    requested from the job manager.
    """

    def __init__(
        self, kvs: Kvs, request: Request, job: Job, value: dict[str, Any], over: Callable[[Request], None]
    ) -> None:
        self._kvs = kvs
        self._request = request
        self._key = request.field("key", str)
        self._value = value
        self._over = over
        self._is_current = self._is_clean = False
        flags = WATCH | WATCH_APPEND | WATCH_INITIAL_SENTINEL
        key = kvs_key(job.id, "eventlog")
        self._watch = Watch(key, flags, kvs.credentials, self._tell, self._end, compares=True)

    def begin(self) -> None:
        """Send the present value, then each updated value."""
        self._kvs.add_watch(PRIMARY, self._watch)

    def stop(self) -> None:
        """Stop, and do not answer the request any more."""
        if not self._watch.finished:
            self._kvs.unwatch(PRIMARY, self._watch)

    def _tell(self, value: TreeObject | None) -> None:
        if value is None:
            self._is_current = True
            self._request.respond({self._key: self._value})
        else:
            for line in value.value().decode("utf-8", "surrogateescape").split("\n"):
                self._take(line)
        if self._is_clean and self._is_current:
            self._end(None)

    def _take(self, line: str) -> None:
        try:
            event = decode_event(line)
        except ProtocolError:
            return
        if apply_update(self._key, self._value, event) and self._is_current:
            self._request.respond({self._key: self._value})
        self._is_clean |= event["name"] == "clean"

    def _end(self, error: FluxError | None) -> None:
        self.stop()
        self._over(self._request)
        if error is None:
            self._request.finish()
        else:
            self._request.error(error.errnum, error.text)
