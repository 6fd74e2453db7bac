"""Flow control: services do not send faster than their clients read.

Each stream, such as the output of a job, an eventlog or a watched key, has credits from end to end, as standard input
has in RFC 42. A :class:`Flow` at the service counts the bytes that it has sent. When a whole window of them is
unread, the flow is closed, and the producer stops (it pauses a pipe, or remembers its position in the KVS). The
:class:`Ledger` at the client's broker counts the bytes that the client's socket has accepted, and reports them with
``<service>.credit`` requests, which need no answer. Clients need not know about this: their broker sends the credits.

Without it, unread data would pile up in the brokers on the way, as it does in flux-core. Back-pressure on each link
would let one slow client stop all streams that share the link. Nor can we disconnect slow readers, which may be a
pager or a suspended terminal.

What must stay true: every byte that ``Flow.send`` counts is credited, unless the request ends first; both ends use
``weight``; credits are routed like the request, so that they arrive at the same service; a window is small enough for
hundreds of streams to share a link.

Requests without a stream have one answer each, and a client may send hundreds of them at once. Their answers would
fill the links for seconds, and delay the answers to everybody else. So the client's broker limits the total size of
the answers that are on their way (:data:`PORTION`). Until there is room for more answers, it keeps further requests,
which are small (:data:`LOOKUPS`). Clients that provide a service are exempt.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.core.service import Request
from pytest_flux.protocol.limits import FEW_OPEN_REQUESTS, OPEN_REQUESTS_OF_CLIENT, OPEN_REQUESTS_OF_CLIENTS
from pytest_flux.protocol.message import FLAG_NORESPONSE, FLAG_UPSTREAM, REQUEST, ROLE_OWNER, Message, encode_json
from pytest_flux.reactor.usock import Connection

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router

WINDOW = 1 << 18
"""Unread bytes at which a stream pauses. The window is small enough for hundreds of streams on one link."""

WIDE = 1 << 21
"""The window for the few streams of rank 0. It is large, so that clients do not wait if the machine is busy."""

STREAMS = frozenset(("rexec.exec", "rexec.attach", "job-info.eventlog-watch", "kvs-watch.lookup"))
"""Requests whose answers are counted, because their streams have no limit."""

LOOKUPS = frozenset(("kvs.lookup", "kvs.lookup-plus", "content.load", "job-info.lookup"))
"""Requests with a single answer, which may be large. A client gets these answers in portions."""

PORTION = 1 << 21
"""Size of a portion, in bytes: answers to lookups that may be on their way to one client at a time."""

HIGH, LOW = 8 << 20, 1 << 20
"""If more than HIGH bytes for the parent are unsent, stop reading from clients and children until LOW."""

_WRITES = ("kvs.commit", "kvs.namespace-remove")
_QUANTUM = WINDOW // 4
# A client's streams get no credit while it leaves more than this many bytes unread.
_BACKLOG = 2 * WINDOW
# The estimated size of a message without its payload, in bytes.
_MESSAGE = 128


def _is_counted(message: Message) -> bool:
    topic = message.topic or ""
    # Job shells have `rexec` below their own service name.
    return topic in STREAMS or topic.partition(".")[2] in STREAMS


def weight(payload: bytes | None) -> int:
    """The approximate size of a message, in bytes."""
    return len(payload or b"") + _MESSAGE


class Flow:
    """The service's side of one stream. ``on_room`` is called when more data may be sent."""

    __slots__ = ("_on_room", "_request", "_unread", "_window")

    def __init__(self, request: Request, on_room: Callable[[], None], window: int = WINDOW) -> None:
        self._request = request
        self._window = window
        self._unread = 0
        self._on_room = on_room

    @property
    def is_open(self) -> bool:
        """Whether more data may be sent now."""
        return self._unread < self._window

    def send(self, payload: bytes) -> None:
        """Send a response. This works even while the flow is closed."""
        self._unread += weight(payload)
        self._request.respond(payload)

    def credit(self, request: Request) -> None:
        """Apply a ``credit`` request if it is for this stream. Raises ProtocolError."""
        mine = self._request
        if mine.sender == request.sender and mine.message.matchtag == request.field("matchtag", int):
            was_open = self.is_open
            self._unread -= request.field("size", int)
            if self.is_open and not was_open:
                self._on_room()


# The assumed size of an answer to a lookup, in bytes, until the first answer has arrived.
_FIRST = 1 << 20
# The most lookups that are forwarded in one round of the reactor.
_AT_ONCE = 32

_Key = tuple[tuple[str, ...], int]


class _Stream:
    """The request of a stream, and how many bytes of its answers were read but not credited yet."""

    __slots__ = ("request", "taken")

    def __init__(self, request: Message) -> None:
        self.request = request
        self.taken = 0


class Total:
    """The number of open requests of all clients of a broker."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class Ledger:
    """The open requests and streams of one client, at the client's broker.

    ``total`` counts the open requests of all clients. A request that came through relays counts once for each hop.
    ``later`` calls a function in the next round of the reactor.
    """

    __slots__ = (
        "_asked",
        "_connection",
        "_count",
        "_is_behind",
        "_is_waiting",
        "_kept",
        "_later",
        "_open",
        "_router",
        "_size",
        "_streams",
        "_total",
    )

    def __init__(
        self, router: Router, connection: Connection, total: Total, later: Callable[[Callable[[], None]], None]
    ) -> None:
        self._router = router
        self._later = later
        self._kept: deque[Message] = deque()
        self._is_waiting = False
        self._asked = 0
        self._size = _FIRST
        self._connection = connection
        self._total = total
        self._count = 0
        # How many requests are open with each matchtag: some clients reuse the matchtag of an unanswered request.
        self._open: dict[_Key, int] = {}
        self._streams: dict[_Key, _Stream] = {}
        self._is_behind = False

    @property
    def has_open_requests(self) -> bool:
        """Whether the client is still owed an answer."""
        return self._count > 0

    def open(self, request: Message) -> bool:
        """Record a request that will be answered. Return False if the client has too many open requests."""
        key = tuple(request.routes or ()), request.matchtag
        if self._count >= OPEN_REQUESTS_OF_CLIENT:
            return False
        if self._count >= FEW_OPEN_REQUESTS and self._total.count >= OPEN_REQUESTS_OF_CLIENTS:
            return False
        self._open[key] = self._open.get(key, 0) + 1
        self._add(len(key[0]))
        if request.is_streaming and _is_counted(request):
            header = request.copy()
            header.payload = None
            self._streams[key] = _Stream(header)
        return True

    def ask(self, request: Message) -> None:
        """Forward a request. If it is one of LOOKUPS, first wait until there is room for its answer."""
        if request.topic in _WRITES:
            # Lookups that the client has sent earlier must still find the old values.
            while self._kept:
                self._asked += 1
                self._router.request(self._kept.popleft())
        if request.topic not in LOOKUPS:
            self._router.request(request)
        elif self._kept or not self._has_room:
            self._kept.append(request)
            self._go_on()
        else:
            self._asked += 1
            self._router.request(request)

    @property
    def _has_room(self) -> bool:
        return not self._asked or self._asked * self._size < PORTION

    def _go_on(self) -> None:
        """Forward queued requests while there is room for their answers."""
        if self._kept and self._has_room and not self._is_waiting:
            self._is_waiting = True
            if self._connection.unsent > _BACKLOG:
                self._connection.when_below(_BACKLOG, self._pass_on)
            else:
                self._later(self._pass_on)

    def _pass_on(self) -> None:
        for _ in range(_AT_ONCE):
            if not self._kept or not self._has_room:
                break
            self._asked += 1
            self._router.request(self._kept.popleft())
        self._is_waiting = False
        self._go_on()

    def forget(self, request: Message) -> None:
        """Forget the requests of a client that was connected through a relay, and has disconnected."""
        routes = tuple(request.routes or ())
        if len(routes) > 1:
            for key in [key for key in self._open if key[0] == routes]:
                self._add(-self._open.pop(key) * len(routes))
                self._streams.pop(key, None)

    def close(self) -> None:
        """Forget all requests, because the client has disconnected."""
        self._kept.clear()
        self._open.clear()
        self._add(-self._count)

    def _add(self, count: int) -> None:
        self._count += count
        self._total.count += count

    def deliver(self, message: Message) -> None:
        """Send a message to the client."""
        self._connection.send(message)
        # The router has removed the client from the answer's routes. Add it again to find the request.
        key = (*(message.routes or ()), self._connection.uuid), message.matchtag
        if key in self._open and (message.errnum or not message.is_streaming):
            self._open[key] -= 1
            if not self._open[key]:
                del self._open[key]
            self._add(-len(key[0]))
        if message.topic in LOOKUPS:
            # This may be the answer to a refused lookup, which was never counted. So do not go below 0.
            self._asked = max(self._asked - 1, 0)
            self._size = max(weight(message.payload), self._size // 2)
            self._go_on()
        if not self._streams or not _is_counted(message):
            return
        stream = self._streams.get(key)
        if stream is None:
            return
        if message.errnum:
            del self._streams[key]
            return
        stream.taken += weight(message.payload)
        if stream.taken < _QUANTUM or self._is_behind:
            return
        if self._connection.unsent <= _BACKLOG:
            self._credit(stream)
        else:
            self._is_behind = True
            self._connection.when_below(_BACKLOG, self._caught_up)

    def _caught_up(self) -> None:
        self._is_behind = False
        for stream in list(self._streams.values()):
            if stream.taken >= _QUANTUM:
                self._credit(stream)

    def _credit(self, stream: _Stream) -> None:
        request, size, stream.taken = stream.request, stream.taken, 0
        self._router.request(
            Message(
                REQUEST,
                f"{(request.topic or '').partition('.')[0]}.credit",
                encode_json({"matchtag": request.matchtag, "size": size}),
                flags=FLAG_NORESPONSE | request.flags & FLAG_UPSTREAM,
                userid=os.getuid(),
                rolemask=ROLE_OWNER,
                aux1=request.nodeid,
                routes=list(request.routes or ()),
            )
        )
