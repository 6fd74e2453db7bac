"""The neighbours of a broker, and the status of the subtrees below it."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import FLAG_NORESPONSE, FLAG_UPSTREAM, MATCHTAG_NONE, REQUEST, Message
from pytest_flux.reactor.usock import Connection

STATUS = ("unknown", "full", "partial", "degraded", "lost", "offline")
"""The status of a subtree. The order is that of flux-core's numbers, which control messages contain."""

UNKNOWN, FULL, PARTIAL, DEGRADED, LOST, OFFLINE = range(6)

HEARTBEAT, STATUS_CHANGE, DISCONNECT = range(3)
"""Types of the control messages between neighbours, with flux-core's numbers."""

Tracers = list[Callable[[str, int, Message], None]]
"""Functions that are called for each message, with "tx" or "rx", the neighbour's rank, and the message."""

_Key = tuple[tuple[str, ...], int]


class Pending:
    """Unanswered requests to a neighbour or module. If the receiver is lost, the broker answers with an error."""

    __slots__ = ("_requests",)

    def __init__(self) -> None:
        self._requests: dict[_Key, Message] = {}

    def __len__(self) -> int:
        return len(self._requests)

    def remember(self, request: Message) -> None:
        """Remember the header of a request that is passed on."""
        topic, routes = request.topic or "", tuple(request.routes or ())
        service, _, method = topic.rpartition(".")
        if request.wants_response and request.matchtag != MATCHTAG_NONE:
            header = request.copy()
            header.payload = None
            self._requests[routes, request.matchtag] = header
        elif method == "disconnect":
            # The client has disconnected, so none of its requests to this service will be answered.
            prefix = service + "."
            for key in [key for key in self._requests if key[0] == routes]:
                if (self._requests[key].topic or "").startswith(prefix):
                    del self._requests[key]

    def settle(self, response: Message) -> None:
        """Forget the request that this response answers, unless more responses follow."""
        if response.errnum or not response.is_streaming:
            self._requests.pop((tuple(response.routes or ()), response.matchtag), None)

    def disconnects(self, has_way_back: Callable[[Message], bool]) -> list[Message]:
        """Make disconnect messages for the clients that can no longer be reached."""
        lost = {
            (routes, (request.topic or "").rpartition(".")[0]): request
            for (routes, _), request in self._requests.items()
            if not has_way_back(request)
        }
        return [
            Message(
                REQUEST,
                f"{service}.disconnect",
                flags=FLAG_NORESPONSE | request.flags & FLAG_UPSTREAM,
                userid=request.userid,
                rolemask=request.rolemask,
                aux1=request.nodeid,
                routes=list(routes),
            )
            for (routes, service), request in lost.items()
        ]

    def abandon(self) -> list[Message]:
        """Return and forget the requests that will never be answered."""
        requests, self._requests = list(self._requests.values()), {}
        return requests


class Peer:
    """A connected neighbour."""

    __slots__ = ("_monotonic", "_transmit", "pending", "rank", "sent_at", "tracers", "uuid")

    def __init__(
        self,
        rank: int,
        uuid: str,
        transmit: Callable[[Message], None],
        tracers: Tracers,
        monotonic: Callable[[], float],
    ) -> None:
        self.rank = rank
        self.uuid = uuid
        self._monotonic = monotonic
        self.sent_at = monotonic()
        self.tracers = tracers
        self._transmit = transmit
        self.pending = Pending()

    def send(self, message: Message) -> None:
        """Send a message of any type."""
        self.sent_at = self._monotonic()
        if message.type == REQUEST:
            self.pending.remember(message)
        self._transmit(message)
        for trace in self.tracers:
            trace("tx", self.rank, message)


class Child:
    """One child, and the subtree below it. ``error`` is the reason why the child went offline."""

    __slots__ = ("connection", "error", "heard_at", "is_torpid", "peer", "rank", "since", "status")

    def __init__(self, rank: int, now: float) -> None:
        self.rank = rank
        self.status = OFFLINE
        self.since = now
        self.error = ""
        self.heard_at = 0.0
        self.is_torpid = False
        self.connection: Connection | None = None
        self.peer: Peer | None = None

    @property
    def is_online(self) -> bool:
        """Whether the child can be reached."""
        return self.status not in (LOST, OFFLINE)


def subtree_status(children: list[Child]) -> int:
    """The status of a broker's subtree, which includes the broker itself."""
    status = FULL
    for child in children:
        if child.status in (DEGRADED, LOST):
            return DEGRADED
        if child.status in (PARTIAL, OFFLINE):
            status = PARTIAL
    return status


def check_hello(
    hello: dict[str, Any], children: dict[int, Child], rank: int, version: str, secret: str | None
) -> tuple[Child, str, int]:
    """Check the ``overlay.hello`` of a child of broker ``rank``. Return child, uuid and the subtree's status.

    FluxError EINVAL, in Flux's words, if the child must not be admitted, EPERM if it does not know ``secret``;
    KeyError, TypeError or ValueError for a malformed request.
    """
    peer, theirs = int(hello["rank"]), hello["version"]
    if peer not in children:
        raise FluxError(errno.EINVAL, f"rank {peer} is not a child of rank {rank}: mismatched config?")
    if secret is not None and hello.get("secret") != secret:
        raise FluxError(errno.EPERM, f"rank {peer} does not know the secret of this instance")
    child = children[peer]
    if theirs != version:
        child.error = f"client ({theirs}) version mismatched with server ({version})"
        raise FluxError(errno.EINVAL, child.error)
    status = int(hello["status"])
    return child, str(hello["uuid"]), status if 0 <= status < len(STATUS) else UNKNOWN
