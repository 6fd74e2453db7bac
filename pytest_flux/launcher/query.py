"""Send requests to a broker that has just been started, and may not accept clients yet.

Only real brokers need this. Embedded brokers report to the launcher by themselves.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.message import NODEID_ANY, REQUEST, FrameDecoder, Message, encode_frame, encode_json
from pytest_flux.reactor.clock import Timer
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.stream import Stream
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, socket
from pytest_flux.system.unpatched import time

Requests = tuple[tuple[str, dict[str, Any]], ...]

_GROWTH = 0.1


class BrokerQuery:
    """Sends requests to the broker at ``path`` as soon as it accepts clients.

    ``answered`` is called with the payloads of the responses, in order; with an empty list if the broker refuses us,
    or answers with an error. Until the broker accepts clients, we try to connect every ``interval`` seconds, and
    after some seconds less and less often. ``posts`` are further messages, which get no response.
    """

    def __init__(
        self,
        reactor: Reactor,
        path: str,
        requests: Requests,
        answered: Callable[[list[dict[str, Any]]], None],
        *,
        interval: float,
        posts: tuple[Message, ...] = (),
    ) -> None:
        self._reactor = reactor
        self._path = path
        self._requests = requests
        self._answered = answered
        self._interval = interval
        self._posts = posts
        self._start = time.monotonic()
        self._stream: Stream | None = None
        self._timer: Timer | None = reactor.call_later(interval, self._ask)
        self._forget()

    def cancel(self) -> None:
        """Cancel the requests."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._stream is not None:
            self._stream.close()
            self._stream = None

    def _forget(self) -> None:
        self._accepted = False
        self._decoder = FrameDecoder()
        self._payloads: dict[int, dict[str, Any]] = {}

    def _ask(self) -> None:
        connection = socket(AF_UNIX, SOCK_STREAM)
        connection.setblocking(False)
        try:
            connection.connect(self._path)
        except OSError:
            connection.close()
            self._ask_later()
            return
        self._forget()
        self._stream = Stream(self._reactor, connection, self._receive, self._ask_later)
        for message in self._posts:
            self._stream.write(encode_frame(message))
        for matchtag, (topic, payload) in enumerate(self._requests, 1):
            request = Message(REQUEST, topic, encode_json(payload), aux1=NODEID_ANY, aux2=matchtag, routes=[])
            self._stream.write(encode_frame(request))

    def _ask_later(self) -> None:
        self._stream = None
        delay = max(self._interval, _GROWTH * (time.monotonic() - self._start))
        self._timer = self._reactor.call_later(delay, self._ask)

    def _receive(self, data: bytes) -> None:
        if not self._accepted:
            # The first byte is 0 if the broker accepts us, else an errno.
            if data[0]:
                self._end([])
                return
            self._accepted = True
            data = data[1:]
        try:
            for response in self._decoder.feed(data):
                if response.errnum:
                    self._end([])
                    return
                self._payloads[response.matchtag] = response.json() if response.payload else {}
        except ProtocolError:
            self._end([])
            return
        # Without requests, stay connected: a broker may drop the posts of a client that has left.
        if self._requests and len(self._payloads) == len(self._requests):
            self._end([payload for _, payload in sorted(self._payloads.items())])

    def _end(self, payloads: list[dict[str, Any]]) -> None:
        self.cancel()
        self._answered(payloads)
