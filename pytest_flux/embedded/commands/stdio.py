"""The standard streams of commands.

Tools read ``flux ... 2>&1``, so the buffering is part of a command's behaviour. Unless stdout is a terminal, it is
written when its buffer is full or the command exits, and therefore after the error messages. Flush it only where
flux-core does.
"""

from __future__ import annotations

import errno
import fcntl
import io
import os
import select
import sys
import time
from collections.abc import Callable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, TextIO

    from pytest_flux.reactor.reactor import Reactor

MAX_READ = 1 << 20
"""The maximum number of bytes that are read at once."""

_STDIN, _STDERR = 0, 2

_REFILL_TIME = 0.5
"""Seconds that a writer of bulk data gets to refill the pipe before we conclude that it has nothing more to write."""
_DISCARD_TIME = 2.0
"""The most seconds that we spend on measuring the input of a slow, endless writer."""


class Stdin:
    """Reads stdin, up to the limit of :meth:`allow`. Calls ``on_data`` with the bytes; at the end, with ``b""``."""

    def __init__(self, reactor: Reactor, on_data: Callable[[bytes], None]) -> None:
        self._reactor = reactor
        self._on_data = on_data
        self._room = 0
        self._ended = False
        self._watched = False
        self._last_size = 0
        self._fd = _open_pipe()
        # True for regular files: they are always readable, and epoll does not accept them.
        self._always_ready = False

    def allow(self, room: int) -> None:
        """Read at most ``room`` more bytes, until the next call of this method; 0 pauses reading."""
        self._room = 0 if self._ended else room
        if self._always_ready:
            if self._room:
                self._reactor.call_soon(self._read)
            return
        if bool(self._room) == self._watched:
            return
        self._watched = bool(self._room)
        try:
            self._reactor.on_readable(self._fd, self._read if self._watched else None)
        except PermissionError:
            self._always_ready = True
            self._reactor.call_soon(self._read)
        except OSError:
            self._end()

    def _read(self) -> None:
        if not self._room:
            self.allow(0)
            return
        try:
            data = os.read(self._fd, min(self._room, MAX_READ))
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self._room -= len(data)
            self._last_size = len(data)
            self._on_data(data)
        else:
            self._end()

    def _end(self) -> None:
        if not self._ended:
            self.allow(0)
            self._ended = True
            self._on_data(b"")

    def count_unread(self, limit: int) -> int:
        """The number of bytes that are left, counted up to about ``limit``. Keys typed in a terminal do not count.

        If a pipe carries bulk data, this consumes them, because a pipe holds only a small part of its writer's data.
        """
        if self._ended or os.isatty(self._fd):
            return 0
        import termios

        try:
            unread = int.from_bytes(fcntl.ioctl(self._fd, termios.FIONREAD, bytes(4)), sys.byteorder)
            if self._always_ready or max(unread, self._last_size) < select.PIPE_BUF:
                return unread
            return self._discard(limit)
        except OSError:
            return 0

    def ends_soon(self, limit: int) -> bool:
        """Whether a pipe is closed before its writer pauses, within about ``limit`` bytes. This consumes them."""
        try:
            if not self._ended:
                self._discard(limit)
        except OSError:
            return True
        return self._ended

    def _discard(self, limit: int) -> int:
        """Read until the limit, the end of the input, or a pause of the writer. Return the number of bytes."""
        readable = select.poll()
        readable.register(self._fd, select.POLLIN)
        count, deadline = 0, time.monotonic() + _DISCARD_TIME
        while count <= limit and time.monotonic() < deadline and readable.poll(_REFILL_TIME * 1000):
            data = os.read(self._fd, MAX_READ)
            if not data:
                self._ended = True
                break
            count += len(data)
        return count

    def close(self) -> None:
        """Stop reading, and close the descriptor that :func:`_open_pipe` opened."""
        self.allow(0)
        self._ended = True
        if self._fd != _STDIN:
            os.close(self._fd)
            self._fd = _STDIN


def _open_pipe() -> int:
    """If stdin is a pipe, open it again in non-blocking mode. Return the new descriptor, or that of stdin.

    Several programs may share stdin. When data arrives, all of them wake up, and another one may read everything. A
    blocking read would then stop this program until more data arrives. If stdin itself were made non-blocking, the
    other programs would be affected, too.
    """
    path = f"/proc/self/fd/{_STDIN}"
    try:
        # Do not open named pipes again: if all writers have closed the pipe, the new descriptor would never report
        # the end.
        is_pipe = os.readlink(path).startswith("pipe:")
        return os.open(path, os.O_RDONLY | os.O_NONBLOCK) if is_pipe else _STDIN
    except OSError:
        return _STDIN


class ClosedInput(io.RawIOBase):
    """Replaces a closed stdin, for which Python has no stream. Reading raises an error that mentions stdin."""

    def readable(self) -> bool:
        """Return True, so that reading is attempted and raises the error."""
        return True

    def fileno(self) -> int:
        """Return the descriptor of stdin."""
        return _STDIN

    def readinto(self, buffer: object, /) -> int:
        """Raise OSError EBADF."""
        raise OSError(errno.EBADF, os.strerror(errno.EBADF), "stdin")


def encode(text: str) -> bytes:
    """Return the bytes of a command-line argument or a key."""
    return text.encode("utf-8", "surrogateescape")


def write(data: bytes) -> None:
    """Write bytes to stdout, and flush them."""
    sys.stdout.flush()
    write_to(sys.stdout, data)
    sys.stdout.flush()


def write_to(stream: TextIO, data: bytes) -> None:
    """Write bytes to stdout or stderr. Repeats incomplete writes, which signals can cause with PYTHONUNBUFFERED."""
    left = memoryview(data)
    while left:
        left = left[stream.buffer.write(left) or 0 :]


class _WaitingOutput(io.FileIO):
    """A descriptor that waits until everything is written, even if another program has made it non-blocking."""

    def write(self, data: Any, /) -> int:  # noqa: ANN401, any buffer
        left = memoryview(data)
        while left:
            try:
                written = super().write(left)
            except OSError as error:
                if self.fileno() != _STDERR or isinstance(error, BrokenPipeError):
                    raise
                # Ignore a failed write to stderr, because there is no other place to report it.
                return len(data)
            if written is None:
                select.select((), (self,), ())
            else:
                left = left[written:]
        return len(data)


class _LastingOutput(_WaitingOutput):
    """A descriptor that discards output after its reader has gone."""

    def write(self, data: Any, /) -> int:  # noqa: ANN401, any buffer
        try:
            return super().write(data)
        except BrokenPipeError:
            return len(data)


class _FailingOutput(_WaitingOutput):
    """A descriptor that raises one error after its reader has gone, and then discards output."""

    _has_failed = False

    def write(self, data: Any, /) -> int:  # noqa: ANN401, any buffer
        try:
            return super().write(data)
        except BrokenPipeError as error:
            if self._has_failed:
                return len(data)
            self._has_failed = True
            # A BrokenPipeError would end the command silently, with SIGPIPE.
            raise OSError(None, error.strerror) from None


def await_readers() -> None:
    """Let stdout and stderr wait for slow readers, even if another program has made their pipe non-blocking."""
    _replace_outputs(_WaitingOutput)


def outlive_readers() -> None:
    """Let stdout and stderr discard output after their readers have gone, instead of ending the program.

    In Flux, commands that wait for jobs (run, alloc, exec) continue after their reader has gone, as in
    ``flux run ... | head -1``, and return the exit code of the job.
    """
    _replace_outputs(_LastingOutput)


def fail_without_readers() -> None:
    """Let the command fail with a message after the reader of its output has gone, as `flux submit` does."""
    _replace_outputs(_FailingOutput)


def buffer_stderr() -> None:
    """Buffer stderr like stdout, as flux-core's `flux submit` does."""
    if isinstance(sys.stderr, io.TextIOWrapper) and _has_descriptor(sys.stderr, _STDERR):
        sys.stderr.reconfigure(line_buffering=sys.stderr.isatty())


def honour_pythonunbuffered() -> None:
    """Write stdout line by line if that variable is set. `flux watch` keeps Python's own stream in flux-core."""
    if isinstance(sys.stdout, io.TextIOWrapper) and os.environ.get("PYTHONUNBUFFERED", "0") not in ("", "0"):
        sys.stdout.reconfigure(line_buffering=True)


def _replace_outputs(kind: type[io.FileIO]) -> None:
    for number, name in ((1, "stdout"), (2, "stderr")):
        stream = getattr(sys, name)
        if isinstance(stream, io.TextIOWrapper) and _has_descriptor(stream, number):
            # PYTHONUNBUFFERED has no effect: flux-core's commands are written in C, or reopen their streams.
            replaced = io.TextIOWrapper(
                io.BufferedWriter(kind(number, "w", closefd=False)),
                encoding=stream.encoding,
                errors=stream.errors,
                line_buffering=number == _STDERR or stream.isatty(),
            )
            stream.flush()
            setattr(sys, name, replaced)


def _has_descriptor(stream: TextIO, number: int) -> bool:
    try:
        return stream.fileno() == number
    except OSError:
        return False
