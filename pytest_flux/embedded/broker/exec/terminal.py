"""The pseudo-terminal of a task, and the clients that are attached to it (flux-core's libterminus).

A client attaches with a streaming request ``{type: "attach", mode: "rw"|"ro"|"wo", winsize: {rows, cols}}``. The
responses are ``{type: "attach"}``, then ``{type: "data", data, encoding?}`` for everything that the task writes, and
at the end ``{type: "exit", message, status}``. The client then sends requests of the types ``data``, ``resize`` and
``detach``.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
import termios
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker.exec.options import ShellFailure
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.ioencode import decode_data, encode_data
from pytest_flux.protocol.limits import MAX_TASKS, limit_note
from pytest_flux.reactor.pipe import PipeWriter
from pytest_flux.system import optional_features

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.reactor.reactor import Reactor

SESSION = "terminus.0"
"""The only terminal to which clients can attach: that of the first task."""

LIST = "terminus.list"
"""The topic of requests for the list of terminals."""

_CHUNK = 4096
_SIZE = (25, 80)
_MODES = {"rw": (True, True), "ro": (True, False), "wo": (False, True)}

terminals_hang_up = cache(optional_features.terminals_hang_up)


class TerminalOptions(NamedTuple):
    """The shell option ``pty``.

    ``ranks`` are the tasks that have a terminal; None means all. With ``capture``, their output also goes to the
    job's output. With ``interactive``, the first task waits for a client.
    """

    ranks: frozenset[int] | None
    capture: bool
    interactive: bool

    def covers(self, rank: int) -> bool:
        """Whether a task has a terminal."""
        return self.ranks is None or rank in self.ranks


def terminal_options(options: dict[str, Any]) -> TerminalOptions | None:
    """Read the option ``pty``. ShellFailure if it is invalid."""
    value = options.get("pty")
    # flux-core only looks whether the key exists.
    if "pty" not in options:
        return None
    if value is None:
        explain("the shell option pty is null, which gives the tasks a terminal too; omit the key")
    if not isinstance(value, dict):
        return TerminalOptions(None, capture=True, interactive=False)
    unknown = [name for name in value if name not in ("ranks", "capture", "interactive")]
    if unknown:
        text = f"{len(unknown)} object item(s) left unpacked: {', '.join(unknown)}"
        raise ShellFailure(f"invalid shell pty option: {text}", component="pty")
    for name in ("capture", "interactive"):
        if type(value.get(name, 0)) is not int:
            raise ShellFailure(f"invalid shell pty option: {name}={value[name]!r} is not an integer", component="pty")
    interactive = bool(value.get("interactive", 0))
    ranks = _ranks_of(value)
    try:
        chosen = None if ranks == "all" else frozenset(decode_site_idset(ranks, limit=MAX_TASKS))
    except ProtocolError as error:
        raise ShellFailure(f"invalid shell pty option: ranks={ranks}{limit_note(error)}", component="pty") from None
    if chosen is not None and interactive:
        chosen |= {0}
    terminal = TerminalOptions(chosen, bool(value.get("capture", not interactive)), interactive)
    if terminal.covers(0) and not terminal.capture and not interactive:
        text = "pty.capture=0 needs pty.interactive, or Flux waits forever for a reader of the first task's terminal"
        raise ShellFailure(text, component="pty")
    return terminal


def _ranks_of(option: dict[str, Any]) -> str:
    """The tasks that get a terminal: an idset, or "all", which flux-core also assumes if the type is wrong."""
    ranks = option.get("ranks", 0 if option.get("interactive") else "all")
    return str(ranks) if type(ranks) in (str, int) else "all"


def adds_first_task(options: dict[str, Any]) -> bool:
    """Whether the first task is not in ``ranks``, and has a terminal only because of ``interactive``."""
    value = options.get("pty")
    if not isinstance(value, dict) or not value.get("interactive", 0):
        return False
    ranks = _ranks_of(value)
    return ranks != "all" and 0 not in decode_idset(ranks)


class _Client:
    def __init__(self, request: Request, *, reads: bool, writes: bool) -> None:
        self.request = request
        self.reads = reads
        self.writes = writes

    def leave(self, message: str, status: int) -> None:
        self.request.respond({"type": "exit", "message": message, "status": status})
        self.request.finish()


class Terminal:
    """The terminal of one task. ``captured`` is called with the output of the task.

    ``changed`` is called when all output has been read, and again when the terminal is closed. The terminal is closed
    when the task has ended and all output has been read. If the terminal ``awaits_client``, it also stays open until
    a client has attached to read the output.
    """

    def __init__(
        self,
        reactor: Reactor,
        changed: Callable[[], None],
        captured: Callable[[bytes], None] | None = None,
        *,
        awaits_client: bool = False,
    ) -> None:
        self._reactor = reactor
        self._changed = changed
        self._captured = captured
        self._awaits_client = awaits_client
        self._clients: dict[str, _Client] = {}
        self._status: int | None = None
        self._is_paused = False
        self._at_end = False
        self.ctime = reactor.clock.time()
        self._leader, self._follower = os.openpty()
        os.set_blocking(self._leader, False)
        self.path = os.ttyname(self._follower)
        self._set_size(*_SIZE)
        self._writer: PipeWriter | None = PipeWriter(reactor, os.dup(self._leader))

    @property
    def is_open(self) -> bool:
        """Whether there may be more output, or a client must still be notified of the end."""
        return self._leader >= 0

    @property
    def is_capturing(self) -> bool:
        """Whether there may be more data for the job's output."""
        return self.is_open and self._captured is not None and not self._at_end

    def forsake(self) -> None:
        """Stop waiting for a client."""
        self._awaits_client = False
        if self._status is not None:
            self._at_end = self._at_end or self._captured is None
        self._check_end()

    def started(self) -> None:
        """Called when the task has opened the terminal."""
        os.close(self._follower)
        self._follower = -1
        self._watch()

    def exited(self, status: int) -> None:
        """Called when the task has ended."""
        self._status = status
        self._watch()
        self._check_end()

    def pause(self, paused: bool) -> None:
        """Stop or resume reading what the task writes."""
        self._is_paused = paused
        self._watch()

    def close(self) -> None:
        """Close the terminal, and notify its clients."""
        if self._leader < 0:
            return
        for client in self._clients.values():
            client.leave("session exiting", self._status or 0)
        self._clients.clear()
        self._reactor.on_readable(self._leader, None)
        if self._writer is not None:
            self._writer.close()
            self._writer = None
        for descriptor in (self._leader, self._follower):
            if descriptor >= 0:
                os.close(descriptor)
        self._leader = self._follower = -1

    # -- output of the task

    def _watch(self) -> None:
        if self._leader < 0 or self._follower >= 0:
            return
        self._reactor.on_readable(self._leader, self._readable if self._reads() else None)
        while self._reads() and self._ends_with_task():
            self._readable()

    def _reads(self) -> bool:
        wanted = self._captured is not None or any(client.reads for client in self._clients.values())
        return wanted and not self._is_paused and not self._at_end

    def _ends_with_task(self) -> bool:
        """Whether the output has ended because the task has ended.

        Always False on systems that report when the last process closes a terminal. On such systems, background
        processes of the task may still write, and the output ends when the last process closes the terminal.
        """
        return self._status is not None and not terminals_hang_up()

    def _readable(self) -> None:
        try:
            data = os.read(self._leader, _CHUNK)
        except BlockingIOError:
            if not self._ends_with_task():
                return
            data = b""
        except OSError:
            # EIO means that no process has the other end open any more.
            data = b""
        if not data:
            self._at_end = True
            self._watch()
            self._changed()
            self._check_end()
            return
        if self._captured is not None:
            self._captured(data)
        answer = encode_data(data)
        for client in self._clients.values():
            if client.reads:
                client.request.respond(answer)

    def _check_end(self) -> None:
        if self.is_open and self._status is not None and self._at_end and not self._awaits_client:
            self.close()
            self._changed()

    # -- clients

    def describe(self, rank: int, pid: int) -> dict[str, object]:
        """Describe this terminal for the list of terminals. ``rank`` and ``pid`` are those of its task."""
        return {
            "id": rank,
            "name": f"task{rank}",
            "clients": len(self._clients),
            "pid": pid,
            "exited": int(self._status is not None),
            "ctime": self.ctime,
        }

    def receive(self, request: Request) -> None:
        """Carry out a client's request. Raises FluxError or ProtocolError to refuse it."""
        if not self.is_open:
            raise FluxError(errno.ENOSYS)
        kind = request.field("type", str)
        client = self._clients.get(request.sender)
        if kind == "attach":
            if client is not None:
                raise FluxError(errno.EEXIST)
            self._attach(request)
            return
        if client is None:
            raise FluxError(errno.ENOENT)
        if kind == "data":
            if client.writes and self._writer is not None:
                self._writer.write(decode_data(request.json()))
        elif kind == "resize":
            self._resize(request)
        elif kind == "detach":
            self.detach(request.sender)
        else:
            raise FluxError(errno.ENOSYS)
        request.respond()

    def detach(self, sender: str) -> None:
        """Remove a client, because it detaches or has disconnected."""
        client = self._clients.pop(sender, None)
        if client is not None:
            client.leave("Client requested detach", 0)
            self._watch()

    def _attach(self, request: Request) -> None:
        mode = request.field("mode", str)
        if mode not in _MODES:
            raise FluxError(errno.EPROTO)
        reads, writes = _MODES[mode]
        if reads and writes:
            self._resize(request)
        self._clients[request.sender] = _Client(request, reads=reads, writes=writes)
        self._awaits_client = self._awaits_client and not reads
        request.respond({"type": "attach"})
        self._watch()
        self._check_end()

    def _resize(self, request: Request) -> None:
        size = request.field("winsize", dict)
        numbers = [size.get(name) for name in ("rows", "cols")]
        rows, columns = (number if type(number) is int else 0 for number in numbers)
        if not (0 < rows < 1 << 16 and 0 < columns < 1 << 16):
            raise FluxError(errno.EINVAL)
        self._set_size(rows, columns)

    def _set_size(self, rows: int, columns: int) -> None:
        with contextlib.suppress(OSError):
            # This makes the kernel send SIGWINCH to the foreground processes.
            fcntl.ioctl(self._leader, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
