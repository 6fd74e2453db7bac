"""The clock socket of rank 0, on which processes sleep and nested instances get the time.

The client side is ``environment/clock_socket.py``. Each message is a line of JSON, and the first one is a
request:

``{"now": PURPOSE}``
    The answer is the time, in nanoseconds since the epoch. ``read_clock`` on the client side lists the purposes.
``{"sleep": SECONDS, "pid": PID, "job": PATH, "task": RANK, "or_real": BOOLEAN, ...}``
    The answer is sent when the time has passed. SECONDS is null for a sleep without end. The flag ``watch`` marks a
    ``timeout`` command, ``works`` a stand-in, and ``reacts`` its reaction to a signal. Around a reaction, a stand-in
    sends ``{"paused": BOOLEAN}`` for the interrupted sleep. See ``sleepers.py`` and ``turns.py``.
``{"calling": PID, "thread": ID, "reads": BOOLEAN}``
    A stand-in is asking the test what to do, until it closes the connection. There is no answer. See ``table.py``.
``{"alarm": SECONDS, "pid": PID}``
    The process gets SIGALRM when the time has passed; 0 cancels that. The answer is sent immediately.
``{"reach": MICROSECONDS}``
    A process has moved time by itself (``clock/following/timeline.py``). The answer is sent when the instance has
    caught up.
``{"off_clock": PID}``
    A Python process of a job runs in real time: see ``outliving.py``. The answer is sent immediately.
``{"join": true}``
    A nested instance follows the clock from now on: see ``nested.py``.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.reactor.listener import listen
from pytest_flux.reactor.pipe import LineBuffer
from pytest_flux.reactor.stream import Stream
from pytest_flux.system.sockets import accept, socket

if TYPE_CHECKING:
    from pytest_flux.reactor.reactor import Reactor

_LONGEST_LINE = 1 << 22
_RETRY = 0.1
_MAX_RETRIES = 10


class Channel:
    """A connection that carries lines of JSON. Set ``on_message`` and ``on_close``."""

    def __init__(self, reactor: Reactor, connection: socket) -> None:
        self.on_message: Callable[[dict[str, Any]], None] = lambda _: None
        self.on_close: Callable[[], None] = lambda: None
        self._lines = LineBuffer(_LONGEST_LINE)
        self._stream = Stream(reactor, connection, self._receive, self.close)
        self._is_closed = False

    def send(self, value: object) -> None:
        """Send one message immediately: a new time must not be overtaken by the signal of a timer that it fires."""
        self._stream.write(json.dumps(value).encode() + b"\n")
        self._stream.send_gathered()

    def read(self) -> None:
        """Handle the messages that have arrived, without waiting for the reactor."""
        self._stream.read_rest()

    def close(self) -> None:
        """Close the connection, and call ``on_close`` once."""
        if not self._is_closed:
            self._is_closed = True
            self._stream.close()
            self.on_close()

    def _receive(self, data: bytes) -> None:
        try:
            for line in self._lines.feed(data):
                self.on_message(json.loads(line))
        except ValueError, TypeError, KeyError:
            self.close()


class ClockListener:
    """Listens at ``path``, and calls ``on_request`` with each new channel and its first message. Raises OSError.

    ``on_starved`` is called if there has been no descriptor for a new channel for a second.
    """

    def __init__(self, reactor: Reactor, path: str, on_request: Callable[[Channel, dict[str, Any]], None]) -> None:
        self._reactor = reactor
        self._path = path
        self._on_request = on_request
        self.on_starved: Callable[[], None] = lambda: None
        self._retries = 0
        self._socket = listen(path)
        # A client can stop time, so only the instance owner may connect. The `sleep` of guests uses real time.
        os.chmod(path, 0o700)
        self._resume()

    def _resume(self) -> None:
        self._reactor.on_readable(self._socket.fileno(), self._accept)

    def _accept(self) -> None:
        try:
            channel = Channel(self._reactor, accept(self._socket))
        except BlockingIOError:
            return
        except OSError as error:
            self._reactor.note_errno(error.errno)
            # Descriptors have run out. Pause, because the socket stays readable.
            self._reactor.on_readable(self._socket.fileno(), None)
            self._reactor.call_later(_RETRY, self._resume)
            self._retries += 1
            if self._retries % _MAX_RETRIES == 0:
                self.on_starved()
            return
        self._retries = 0

        def first(message: dict[str, Any]) -> None:
            channel.on_message = lambda _: None
            self._on_request(channel, message)

        channel.on_message = first

    def close(self) -> None:
        """Stop listening, and remove the socket."""
        self._reactor.on_readable(self._socket.fileno(), None)
        self._socket.close()
        with contextlib.suppress(OSError):
            os.unlink(self._path)
