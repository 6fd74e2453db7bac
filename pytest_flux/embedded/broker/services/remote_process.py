"""A process that a client of `rexec` has started: its output, its input, and its end (RFC 42)."""

from __future__ import annotations

import errno
import os
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.embedded.broker.core.flow import Flow
from pytest_flux.embedded.broker.exec.streams import make_stream
from pytest_flux.environment import scratch
from pytest_flux.environment.temporary_rundir import make_temporary_directory
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.ioencode import decode_io, encode_io
from pytest_flux.protocol.message import encode_json
from pytest_flux.protocol.rexec import (
    FLAG_STDERR,
    FLAG_STDOUT,
    FLAG_WAITABLE,
    FLAG_WRITE_CREDIT,
    LOCAL_PASS_THROUGH,
    LOCAL_SAME_GROUP,
    Command,
)
from pytest_flux.protocol.stdlog import LOG_ERR, LOG_INFO
from pytest_flux.reactor.pipe import LineBuffer
from pytest_flux.reactor.program import Process
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.optional_features import O_PATH

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.reactor.reactor import Reactor


class ProcessOwner(Protocol):
    """What a process needs from the service that has started it."""

    router: Router

    def log(self, severity: int, text: str) -> None:
        """Write to the log, with the service as the source."""

    def settle(self, process: RemoteProcess) -> None:
        """Forget a process that has ended, unless a client may still wait for it."""


_RETAINED_OUTPUT = 8192


class RemoteProcess:
    """A process that a client has started.

    ``listener`` is the request that gets the output; None while no client reads it. ``flow`` limits how much output
    is sent before the client has read it. At the limit, further output waits in this object and in the pipes. Raises
    OSError or ValueError if the process cannot be started.
    """

    def __init__(
        self,
        owner: ProcessOwner,
        reactor: Reactor,
        request: Request,
        command: Command,
        environ: dict[str, str],
        flags: int,
        local_flags: int = 0,
    ) -> None:
        self._owner = owner
        self.nodeid = request.message.nodeid
        self.command = command
        self.flags = flags
        self.background = not request.message.is_streaming
        self.listener: Request | None = None
        self.flow: Flow | None = None
        self._waiting: deque[tuple[str, bytes]] = deque()
        if not self.background:
            self._listen(request)
        self.waitable = self.background and bool(flags & FLAG_WAITABLE)
        self.waiter: Request | None = None
        self.status: int | None = None
        self.is_complete = self._has_ended = self._lacks_credit = False
        self.retained: list[dict[str, Any]] = []
        self._retained_size = 0
        self._closed: list[str] = []
        self._window = command.buffer_size("stdin")
        self._lines = {
            stream: LineBuffer(command.buffer_size(stream)) if command.is_line_buffered(stream) else None
            for stream in ("stdout", "stderr")
        }
        lost = 0 if command.cwd is None else _cannot_enter(command.cwd)
        # flux-core goes to /tmp, where the command could delete the user's files. The message below is flux-core's.
        self._private_cwd = _make_private_directory(environ["FLUX_URI"]) if lost else None
        try:
            self._process = self._start(reactor, environ, self._private_cwd or command.cwd, local_flags)
        except OSError, ValueError:
            self._remove_private_cwd()
            raise
        self.pid = self._process.pid
        request.respond({"type": "started", "pid": self.pid})
        if lost:
            reason = f"Could not change dir to {command.cwd}: {os.strerror(lost)}. Going to /tmp instead\n"
            self._output("stderr", reason.encode())
        if self.background:
            self.write(b"", eof=True)
        else:
            self._credit(self._window)

    def _start(self, reactor: Reactor, environ: dict[str, str], cwd: str | None, local_flags: int) -> Process:
        own = not local_flags & LOCAL_PASS_THROUGH
        return Process(
            reactor,
            self.command.cmdline,
            ended=self._ended,
            exited=self._exited,
            stopped=lambda _: self._tell({"type": "stopped"}),
            environ=environ,
            cwd=cwd,
            on_stdin=self._credit if own else None,
            on_stdout=self._reader("stdout", FLAG_STDOUT) if own else None,
            on_stderr=self._reader("stderr", FLAG_STDERR) if own else None,
            group=not local_flags & LOCAL_SAME_GROUP,
            discard=own,
            make_pipe=make_stream,
        )

    def _reader(self, stream: str, flag: int) -> Callable[[bytes], None] | None:
        if not self.background and not self.flags & flag:
            return None
        return lambda data: self._output(stream, data)

    # -- requests

    def kill(self, signum: int) -> None:
        """Send a signal to the process and its group. FluxError if the kernel refuses, or if the signal is 0."""
        if signum == 0:
            raise FluxError(errno.EINVAL)
        try:
            self._process.kill(signum)
        except OSError as error:
            raise FluxError(error.errno or errno.ESRCH, f"killpg: {error.strerror}") from None

    def write(self, data: bytes, *, eof: bool) -> None:
        """Write to the standard input of the process."""
        if self._process.stdin is not None:
            self._process.stdin.write(data)
            if eof:
                self._process.stdin.end()

    def attach(self, request: Request, flags: int) -> None:
        """Let a client read the output of a background process, which may already have ended."""
        self.flags = flags
        self._listen(request)
        command = self.command
        cmd: dict[str, Any] = {} if command.cwd is None else {"cwd": command.cwd}
        if command.label is not None:
            cmd["label"] = command.label
        cmd |= {"cmdline": command.cmdline, "env": command.env, "opts": command.opts, "channels": [], "msgchan": []}
        self._tell({"type": "attached", "pid": self.pid, "cmd": cmd})
        for stream in self._closed:
            self._forward(stream, encode_io(stream, str(self._owner.router.rank), eof=True))
        if self.status is not None:
            self._tell({"type": "finished", "status": self.status})
        if self.is_complete:
            self.waitable = False
            self._finish()

    def stop_expecting_credit(self) -> None:
        """Send the remaining output as soon as the process has exited, because no credit can arrive any more."""
        self._lacks_credit = True
        self._resume()

    def destroy(self) -> None:
        """Kill the process without notifying the client."""
        self._process.destroy()
        self._remove_private_cwd()

    def _remove_private_cwd(self) -> None:
        if self._private_cwd is not None:
            discard_tree(self._private_cwd)

    # -- progress

    def _listen(self, request: Request) -> None:
        self.listener, self.flow = request, Flow(request, self._resume)

    def leave(self) -> None:
        """Drop the output from now on, because the client has disconnected."""
        self.listener = self.flow = None
        self._resume()

    def _tell(self, answer: dict[str, Any]) -> None:
        if self.flow is not None:
            self.flow.send(encode_json(answer))

    def _credit(self, count: int) -> None:
        if self.flags & FLAG_WRITE_CREDIT:
            self._tell({"type": "add-credit", "channels": {"stdin": count}})

    def _output(self, stream: str, data: bytes) -> None:
        lines = self._lines[stream]
        if lines is not None:
            self._waiting.extend((stream, line) for line in lines.feed(data))
        elif data:
            self._waiting.append((stream, data))
        if not data:
            self._waiting.append((stream, b""))
        self._flush_output()

    def _flush_output(self) -> None:
        is_last = self._lacks_credit and self.status is not None
        while self._waiting and (self.flow is None or self.flow.is_open or is_last):
            stream, piece = self._waiting.popleft()
            if piece:
                self._emit(stream, piece)
            else:
                self._closed.append(stream)
                self._forward(stream, encode_io(stream, str(self._owner.router.rank), eof=True))
        self._process.pause(bool(self._waiting))

    def _resume(self) -> None:
        self._flush_output()
        self._end()

    def _forward(self, stream: str, io: dict[str, Any]) -> None:
        if self.flags & (FLAG_STDOUT if stream == "stdout" else FLAG_STDERR):
            self._tell({"type": "output", "pid": self.pid, "io": io})

    def _emit(self, stream: str, piece: bytes) -> None:
        io = encode_io(stream, str(self._owner.router.rank), piece)
        self._forward(stream, io)
        if self.background:
            name = self.command.label or os.path.basename(self.command.cmdline[0])
            severity = LOG_ERR if stream == "stderr" else LOG_INFO
            self._owner.log(severity, f"{name}[{self.pid}]: {piece.decode(errors='replace')}")
            if self.waitable:
                self._retain(io, len(piece))

    def _retain(self, io: dict[str, Any], size: int) -> None:
        self.retained.append(io)
        self._retained_size += size
        while self._retained_size > _RETAINED_OUTPUT and len(self.retained) > 1:
            self._retained_size -= len(decode_io(self.retained.pop(0)).data)

    def _exited(self, status: int) -> None:
        self.status = status
        self._tell({"type": "finished", "status": status})
        if self._lacks_credit:
            self._flush_output()

    def _ended(self, _: int) -> None:
        self._has_ended = True
        self._remove_private_cwd()
        self._end()

    def _end(self) -> None:
        """When the process has ended and all its output has been sent, end the request."""
        status = self.status
        if status is None or not self._has_ended or self._waiting or self.is_complete:
            return
        self.is_complete = True
        if self.background:
            label = f"{self.command.label}: " if self.command.label else ""
            name = self.command.cmdline[0]
            if os.WIFSIGNALED(status):
                how = f"{name}[{self.pid}]: Killed by signal {os.WTERMSIG(status)}"
            else:
                how = f"{os.path.basename(name)}[{self.pid}]: Exit {os.WEXITSTATUS(status)}"
            self._owner.log(LOG_INFO, label + how)
        self._finish()

    def _finish(self) -> None:
        if self.listener is not None:
            self.listener.finish()
        self._owner.settle(self)


def _make_private_directory(uri: str) -> str:
    """Create an empty directory among the scratch files of the broker at ``uri``. Raises OSError."""
    return make_temporary_directory(scratch.directory_of(os.path.dirname(uri.removeprefix("local://"))))


def _cannot_enter(directory: str) -> int:
    """The errno with which changing to a directory fails; 0 if it succeeds."""
    try:
        descriptor = os.open(directory, O_PATH | os.O_DIRECTORY)
    except OSError as error:
        return error.errno or errno.ENOENT
    os.close(descriptor)
    return 0 if os.access(directory, os.X_OK) else errno.EACCES
