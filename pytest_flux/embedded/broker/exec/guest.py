"""The KVS data of a running job: its logs, and the output and input of its tasks (RFC 16, "Guest namespace")."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.exec.options import (
    GUEST_OUTPUT_LIMIT,
    OUTPUT_LIMIT,
    WARNING,
    ShellFailure,
    batch_timeout,
    input_limit,
    output_limit,
    reads_file,
)
from pytest_flux.embedded.broker.exec.output import cut, event_line, log_line
from pytest_flux.embedded.broker.kvs import Op
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import kvs_key, kvs_namespace
from pytest_flux.protocol.json_value import value_at

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.start import Work
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_HEADERS = {
    "output": {"encoding": {"stdout": "UTF-8", "stderr": "UTF-8"}},
    "input": {"encoding": {"stdin": "UTF-8"}},
}

_DELAY = 0.03
"""Seconds for which a job's log lines are collected before a commit. flux-core collects them for much longer."""

_MOST_PENDING = 1 << 16
"""The most characters that are kept in memory before the namespace is created."""

_TOO_MUCH_INPUT = (
    "stdin exceeds {} limit. Try file input (flux submit --input=FILE) or redirect input to your command"
    " to avoid the KVS for large amounts of input"
)

_OWNER_DEFAULT = "1G"


class Guest:
    """The logs ``exec.eventlog``, ``output`` and ``input`` of one job, in the job's own namespace.

    When the job ends, the namespace becomes the directory ``guest`` in the job's directory.

    To save time, the namespace is created only at the first access, when there is much data, or after a short time.
    Most jobs in tests end sooner. They get no namespace: their logs are written directly to the directory. If the job
    is ``quiet``, or if the KVS is temporary and has no watchers, only an access or much data creates the namespace.
    """

    def __init__(self, kvs: Kvs, reactor: Reactor, work: Work, *, quiet: bool = False) -> None:
        self._kvs = kvs
        self._reactor = reactor
        self._clock = reactor.clock
        self.job_id = work.job_id
        self._userid = work.userid
        self.is_of_owner = work.userid == kvs.owner
        self._put = work.callbacks.put
        self._key = kvs_key(work.job_id, "guest")
        self._namespace = kvs_namespace(work.job_id)
        self._pending: dict[str, list[str]] = {}
        self._pending_size = 0
        can_wait = kvs.content.volatile and not kvs.is_watched
        self._timer = None if quiet or can_wait else reactor.call_later(_DELAY, self._make)
        self._is_made = False
        self._input: list[str] = []
        self._input_timer: Timer | None = None
        self._kvs.expect_namespace(self._namespace, self._make, is_linked=not quiet)

    def _make(self) -> None:
        if self._is_made:
            return
        self._is_made = True
        self._cancel()
        self._kvs.expect_namespace(self._namespace, None)
        self._kvs.create_namespace(self._namespace, owner=self._userid)
        self._kvs.commit([Op(self._key, treeobj.symlink(".", self._namespace))])
        pending, self._pending = self._pending, {}
        for key, lines in pending.items():
            self.append(key, "".join(lines))

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def log(self, name: str, context: dict[str, object] | None = None) -> None:
        """Append to the exec eventlog."""
        self.append("exec.eventlog", event_line(self._clock.time(), name, context))

    def log_input(self, name: str, context: dict[str, object], delay: float) -> None:
        """Append an event to the input log, after at most ``delay`` seconds."""
        self._input.append(event_line(self._clock.time(), name, context))
        if delay <= 0:
            self._flush_input()
        elif self._input_timer is None:
            self._input_timer = self._reactor.call_later(delay, self._flush_input)

    def _flush_input(self) -> None:
        if self._input_timer is not None:
            self._input_timer.cancel()
            self._input_timer = None
        if self._input:
            self.append("input", "".join(self._input))
            self._input.clear()

    def append(self, key: str, lines: str) -> None:
        """Append lines to one of the logs."""
        if self._is_made:
            self._kvs.append(key, _encode(lines), namespace=self._namespace)
            return
        self._pending.setdefault(key, []).append(lines)
        self._pending_size += len(lines)
        if self._pending_size > _MOST_PENDING:
            self._make()

    def log_output(self, level: int, message: str, component: str) -> None:
        """Append a message from the leading shell to the output log."""
        self.append("output", log_line(self._clock.time(), 0, level, message, component))

    def begin(self, log: str, **counts: int) -> None:
        """Write the header (RFC 24) of the log ``output`` or ``input``."""
        header: dict[str, object] = {"version": 1, **_HEADERS[log], "count": counts, "options": {}}
        self.append(log, event_line(self._clock.time(), "header", header))

    def end(self, done: Callable[[], None]) -> None:
        """Move the logs into the primary namespace, then call ``done``."""
        self._flush_input()

        def grafted(_: FluxError | None) -> None:
            self._kvs.remove_namespace(self._namespace)
            done()

        if self._is_made:
            self._kvs.graft(self._namespace, self._key, grafted)
            return
        self._cancel()
        self._kvs.expect_namespace(self._namespace, None)
        for key, lines in self._pending.items():
            self._put(f"guest.{key}", _encode("".join(lines)))
        # Readers can find the logs from now on, so the job need not wait for a commit before it releases its
        # resources.
        self._reactor.call_soon(done)


class Streams:
    """The output and input of all tasks of a job, up to the limits for data in the KVS.

    ``log`` writes a message to the job's output. Its arguments are the level, the text and the component.
    """

    def __init__(self, guest: Guest, log: Callable[[int, str, str], None]) -> None:
        self._guest = guest
        self._log = log
        self._limit = OUTPUT_LIMIT if guest.is_of_owner else GUEST_OUTPUT_LIMIT
        self._limit_text = _OWNER_DEFAULT if guest.is_of_owner else "10M"
        self._input_limit = input_limit({})
        self._batch_timeout = batch_timeout({})
        self._sizes: dict[str, int] = {}
        self._is_batched = True

    def configure(self, shell_options: dict[str, Any]) -> None:
        """Read the limits from the shell options. Raises ShellFailure."""
        self._limit = output_limit(shell_options, self._limit)
        if (given := value_at(shell_options, "output", "limit")) is not None:
            self._limit_text = str(given)
        self._input_limit = input_limit(shell_options)
        self._batch_timeout = batch_timeout(shell_options)
        seconds = value_at(shell_options, "output", "batch-timeout")
        self._is_batched = not isinstance(seconds, (int, float)) or seconds >= races.steps.OUTPUT_BATCH

    def begin(self, shell_options: dict[str, Any], ntasks: int) -> None:
        """Write the headers of the logs. Call this after ``configure``, even if that has failed."""
        self._guest.begin("output", stdout=ntasks, stderr=ntasks)
        self._guest.begin("input", stdin=1)
        path = value_at(shell_options, "input", "stdin", "path")
        if reads_file(shell_options) and isinstance(path, str):
            redirect: dict[str, object] = {"stream": "stdin", "rank": "all", "path": path}
            self._guest.log_input("redirect", redirect, self._batch_timeout)

    def put_out(self, stream: str, size: int, text: str) -> None:
        """Append lines with ``size`` bytes of a stream to ``guest.output``."""
        before = self._sizes.get(stream, 0)
        self._sizes[stream] = before + size
        if size and before + size > self._limit:
            if before > self._limit:
                return
            self._log(WARNING, f"{stream} will be truncated, {self._limit_text} limit exceeded", "output.kvs")
            text = cut(text, self._limit - before)
        if races.active is not None and self._is_batched:
            races.active.store_output(self._guest.job_id, text, lambda: self._guest.append("output", text))
        else:
            self._guest.append("output", text)

    @property
    def needs_owner(self) -> bool:
        """Whether the output would have been truncated if the job were a guest's."""
        return self._limit_text == _OWNER_DEFAULT and max(self._sizes.values(), default=0) > GUEST_OUTPUT_LIMIT

    def end(self) -> None:
        """After the end of all output, log how much was truncated."""
        if races.active is not None:
            races.active.flush_output(self._guest.job_id)
        for stream in ("stderr", "stdout"):
            size = self._sizes.get(stream, 0)
            if size > self._limit:
                text = f"{stream}: {size - self._limit} of {size} bytes truncated"
                self._guest.log_output(WARNING, text, "output.kvs")

    def take_input(self, io: dict[str, Any], size: int) -> None:
        """Log input for tasks (RFC 24). ShellFailure if it exceeds the limit."""
        limit, text = self._input_limit
        self._sizes["stdin"] = self._sizes.get("stdin", 0) + size
        if self._sizes["stdin"] > limit:
            raise ShellFailure(_TOO_MUCH_INPUT.format(text), component="input.util")
        self._guest.log_input("data", io, self._batch_timeout)


def _encode(lines: str) -> bytes:
    return lines.encode("utf-8", "surrogatepass")
