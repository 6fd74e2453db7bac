"""A connected socket with a buffer towards the peer.

A peer may read slowly, so the data for it must wait somewhere. The first part waits in memory. If there is a
directory for it, the rest waits in a file, and the peer may take its time. A peer that leaves more than ``limit``
bytes unread is cut off.
"""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.protocol.limits import UNREAD_IN_MEMORY, UNREAD_ON_FULL_DISK
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.optional_features import open_nameless
from pytest_flux.system.sockets import socket
from pytest_flux.system.unpatched import os

# A queue of bytes in a file, so that data for slow peers does not fill our memory.


class Spool:
    """An unnamed file in ``directory``, created when it is first needed. Methods raise OSError.

    While the file cannot grow, the end of the queue stays in memory.
    """

    __slots__ = ("_begin", "_directory", "_end", "_fd", "_unwritten")

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._fd = -1
        self._begin = self._end = 0
        self._unwritten = bytearray()

    def __len__(self) -> int:
        return self._end - self._begin + len(self._unwritten)

    def write(self, data: bytes | memoryview) -> None:
        """Append data to the queue."""
        self._unwritten += data
        try:
            if self._fd < 0:
                self._fd = open_nameless(self._directory)
            while self._unwritten:
                written = os.pwrite(self._fd, self._unwritten, self._end)
                self._end += written
                del self._unwritten[:written]
        except OSError:
            if len(self._unwritten) > UNREAD_ON_FULL_DISK:
                raise

    def read(self, size: int) -> bytes:
        """Remove and return at most ``size`` bytes from the beginning of the queue."""
        if self._begin == self._end:
            data = bytes(self._unwritten[:size])
            del self._unwritten[:size]
            return data
        data = os.pread(self._fd, min(size, self._end - self._begin), self._begin)
        self._begin += len(data)
        if self._begin == self._end:
            # Everything was read: free the disk space.
            os.ftruncate(self._fd, 0)
            self._begin = self._end = 0
        return data

    def close(self) -> None:
        """Close the file, which removes its content."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        self._begin = self._end = 0
        self._unwritten.clear()


MAX_UNSENT = 64 * 1024 * 1024
"""Bytes that a peer may leave unread before it is cut off, if no file is used."""

_CHUNK = 65536
_MAX_WRITE = 1 << 20
_MAX_REST = 1 << 20
_MOST_GATHERED = 1 << 16


class Stream:
    """Calls ``on_data`` with received bytes, and ``on_close`` once, when the peer has gone or was cut off.

    ``on_close`` is not called after our own ``close``. ``spool`` is the directory for data that the peer has not
    read.
    """

    __slots__ = (
        "_closing",
        "_drained",
        "_gathered",
        "_gathered_size",
        "_limit",
        "_lost",
        "_on_close",
        "_on_data",
        "_reactor",
        "_socket",
        "_spool",
        "_unsent",
    )

    def __init__(
        self,
        reactor: Reactor,
        sock: socket,
        on_data: Callable[[bytes], None],
        on_close: Callable[[], None],
        *,
        limit: int = MAX_UNSENT,
        spool: str | None = None,
    ) -> None:
        sock.setblocking(False)
        self._reactor = reactor
        self._socket: socket | None = sock
        self._on_data = on_data
        self._on_close = on_close
        self._unsent = bytearray()
        self._gathered: list[bytes] | None = None
        self._gathered_size = 0
        self._spool = None if spool is None else Spool(spool)
        self._limit = limit
        self._closing = False
        self._lost = False
        self._drained: list[tuple[int, Callable[[], None]]] = []
        reactor.on_readable(sock.fileno(), self._readable)

    @property
    def is_open(self) -> bool:
        """Whether the socket is still open."""
        return self._socket is not None

    @property
    def unsent(self) -> int:
        """The number of bytes that the peer has not read yet."""
        return self._gathered_size + len(self._unsent) + (len(self._spool) if self._spool is not None else 0)

    def when_below(self, size: int, drained: Callable[[], None]) -> None:
        """Call ``drained`` once, as soon as no more than ``size`` bytes wait for the peer to read them."""
        self._drained.append((size, drained))

    def pause(self, paused: bool) -> None:
        """Stop or resume reading. While reading is paused, the peer has to wait."""
        if self._socket is not None and not self._closing:
            self._reactor.on_readable(self._socket.fileno(), None if paused else self._readable)

    def write(self, data: bytes) -> None:
        """Send data: now as much as the peer accepts, the rest later. Data for a closed stream is dropped.

        Further writes in the same round of the reactor are gathered, and sent together at the end of the round:
        waking the peer for each of a thousand small messages would cost more than the messages themselves.
        """
        if self._socket is None or self._closing or self._lost:
            return
        if self._gathered is not None and self._gathered_size < _MOST_GATHERED:
            self._gathered.append(data)
            self._gathered_size += len(data)
            return
        self.send_gathered()
        self._gathered = []
        self._reactor.call_soon(self._end_round)
        self._send(data)

    def _end_round(self) -> None:
        self.send_gathered()
        self._gathered = None

    def send_gathered(self) -> None:
        """Send the data of this round now, instead of at its end."""
        if self._gathered:
            data = b"".join(self._gathered)
            self._gathered.clear()
            self._gathered_size = 0
            self._send(data)
            if self._drained:
                self._call_drained()

    def _send(self, data: bytes) -> None:
        if self._socket is None or self._closing or self._lost:
            return
        if not self._unsent:
            try:
                sent = self._socket.send(data)
            except BlockingIOError, InterruptedError:
                sent = 0
            except OSError:
                self._stop_writing()
                return
            if sent == len(data):
                return
            data = data[sent:]
            self._reactor.on_writable(self._socket.fileno(), self._flush)
        # Check the limit before adding the message: a single message may exceed it.
        if self.unsent > self._limit:
            self._give_up()
        elif self._spool is not None and (self._spool or len(self._unsent) > UNREAD_IN_MEMORY):
            try:
                self._spool.write(data)
            except OSError:
                self._give_up()
        else:
            self._unsent += data

    def close(self, *, flush: bool = False) -> None:
        """Close now; with ``flush``, only after the peer has read everything that was written."""
        self.send_gathered()
        if self._socket is None:
            return
        if flush and self._unsent:
            self._closing = True
            self._reactor.on_readable(self._socket.fileno(), None)
            return
        fd = self._socket.fileno()
        self._reactor.on_readable(fd, None)
        self._reactor.on_writable(fd, None)
        self._socket.close()
        self._socket = None
        self._forget()

    def _forget(self) -> None:
        self._unsent.clear()
        if self._spool is not None:
            self._spool.close()

    def read_rest(self) -> None:
        """Read everything that the peer has sent. This calls ``on_data``, and ``on_close`` if the peer has ended."""
        for _ in range(_MAX_REST // _CHUNK):
            # Limit the number of reads: another process may hold the peer's socket and keep writing.
            if self._socket is None or not self._read():
                return

    def broken(self) -> None:
        """Cut off the peer, because a callback for its data has failed (see pytest_flux.reactor.reactor)."""
        self._lose()

    def _call_drained(self) -> None:
        unsent = self.unsent
        ready = [drained for size, drained in self._drained if unsent <= size]
        if ready:
            self._drained = [each for each in self._drained if unsent > each[0]]
            for drained in ready:
                drained()

    def _give_up(self) -> None:
        """Cut the peer off, after the current call of ``write`` has returned."""
        self._stop_writing()
        self._reactor.call_soon(self._lose)

    def _stop_writing(self) -> None:
        """Send nothing more: after half a message, the peer could not decode the next one. Keep reading.

        If the peer has gone, there may still be unread data from it. After that data, reading finds the end and calls
        ``on_close``.
        """
        assert self._socket is not None
        self._lost = True
        self._forget()
        self._reactor.on_writable(self._socket.fileno(), None)

    def _lose(self) -> None:
        if self._socket is not None:
            closing = self._closing
            self.close()
            if not closing:
                self._on_close()

    def _readable(self) -> None:
        self._read()

    def _read(self) -> bool:
        """Read one piece of data. Return whether there was any."""
        assert self._socket is not None
        try:
            data = self._socket.recv(_CHUNK)
        except BlockingIOError, InterruptedError:
            return False
        except OSError:
            data = b""
        if data:
            self._on_data(data)
        else:
            self._lose()
        return bool(data)

    def _flush(self) -> None:
        assert self._socket is not None
        try:
            with memoryview(self._unsent) as view:
                sent = self._socket.send(view[:_MAX_WRITE])
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            if self._closing:
                self.close()
                return
            self._stop_writing()
            # The peer will read nothing more. Call the ``drained`` callbacks now: otherwise their owners would wait
            # for ever.
            self._call_drained()
            return
        del self._unsent[:sent]
        if self._spool and len(self._unsent) < _MAX_WRITE:
            try:
                self._unsent += self._spool.read(_MAX_WRITE)
            except OSError:
                self._lose()
                return
        if self._drained:
            self._call_drained()
            if self._socket is None:
                return
        if not self._unsent:
            self._reactor.on_writable(self._socket.fileno(), None)
            if self._closing:
                self.close()
