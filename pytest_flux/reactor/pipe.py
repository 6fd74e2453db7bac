"""Pipes on the reactor: a reader, a writer, and a buffer that splits their data into lines."""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.unpatched import os

CHUNK = 65536
"""Bytes that a pipe holds on Linux."""


class PipeReader:
    """Calls back with the data from a pipe, at most ``chunk`` bytes at a time, and once with b"" at its end."""

    __slots__ = ("_callback", "_fd", "_is_paused", "_is_watched", "_reactor", "chunk")

    def __init__(self, reactor: Reactor, fd: int, callback: Callable[[bytes], None]) -> None:
        os.set_blocking(fd, False)
        self._reactor = reactor
        self._fd = fd
        self._callback = callback
        self._is_paused = False
        self._is_watched = True
        self.chunk = CHUNK
        reactor.on_output(fd, self._read)

    @property
    def is_open(self) -> bool:
        """Whether more data may come."""
        return self._fd >= 0

    def pause(self, paused: bool) -> None:
        """Stop or resume reading. While reading is paused, the writer has to wait."""
        # Unregister a paused pipe only when it has data. Often hundreds of pipes pause together and resume a moment
        # later: unregistering all of them would be useless work.
        self._is_paused = paused
        if not paused and not self._is_watched and self._fd >= 0:
            self._is_watched = True
            self._reactor.on_output(self._fd, self._read)

    def close(self) -> None:
        """Stop reading. This may be called repeatedly."""
        if self._fd >= 0:
            self._reactor.on_output(self._fd, None)
            os.close(self._fd)
            self._fd = -1

    def broken(self) -> None:
        """Report the end of the pipe, because the callback has failed (see pytest_flux.reactor.reactor)."""
        if self._fd >= 0:
            self.close()
            self._callback(b"")

    def _read(self) -> None:
        if self._is_paused:
            self._is_watched = False
            self._reactor.on_output(self._fd, None)
            return
        try:
            data = os.read(self._fd, self.chunk)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.close()
        self._callback(data)


class PipeWriter:
    """A buffer for data to a pipe. ``taken`` is called with the number of bytes whenever the reader accepts some."""

    __slots__ = ("_eof", "_fd", "_reactor", "_taken", "_unsent")

    def __init__(self, reactor: Reactor, fd: int, taken: Callable[[int], None] | None = None) -> None:
        os.set_blocking(fd, False)
        self._reactor = reactor
        self._fd = fd
        self._taken = taken
        self._unsent = bytearray()
        self._eof = False

    def write(self, data: bytes) -> None:
        """Send data. It is dropped after ``end``, and if the reader is gone."""
        if self._fd >= 0 and not self._eof and data:
            self._unsent += data
            self._reactor.on_writable(self._fd, self._flush)

    def end(self) -> None:
        """Close the pipe once everything is sent."""
        self._eof = True
        if not self._unsent:
            self.close()

    def close(self) -> None:
        """Close the pipe now, even if data is left."""
        if self._fd >= 0:
            self._reactor.on_writable(self._fd, None)
            os.close(self._fd)
            self._fd = -1

    def broken(self) -> None:
        """Close the pipe, because the callback has failed (see pytest_flux.reactor.reactor)."""
        self.close()

    def _flush(self) -> None:
        try:
            with memoryview(self._unsent) as view:
                sent = os.write(self._fd, view[:CHUNK])
        except BlockingIOError:
            return
        except OSError:
            sent = len(self._unsent)
            self.close()
        del self._unsent[:sent]
        if self._taken is not None and sent:
            self._taken(sent)
        if not self._unsent and self._fd >= 0:
            self._reactor.on_writable(self._fd, None)
            if self._eof:
                self.close()


class LineBuffer:
    """Cuts a stream into complete lines, with their newlines. Lines longer than ``longest`` come in pieces."""

    __slots__ = ("_partial", "_size", "longest")

    def __init__(self, longest: int) -> None:
        self.longest = longest
        self._partial: list[bytes] = []
        self._size = 0

    def feed(self, data: bytes) -> list[bytes]:
        """Add ``data`` and return the complete lines. At the end of the stream, pass b"" to get the rest."""
        end = data.rfind(b"\n") + 1
        whole = []
        if end:
            whole = [line + b"\n" for line in b"".join((*self._partial, data[:end])).split(b"\n")[:-1]]
            self._partial, self._size, data = [], 0, data[end:]
        if data:
            self._partial.append(data)
            self._size += len(data)
        if self._partial and (self._size >= self.longest or not (data or end)):
            whole.append(b"".join(self._partial))
            self._partial, self._size = [], 0
        return whole
