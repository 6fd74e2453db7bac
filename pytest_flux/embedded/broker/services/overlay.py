"""`overlay`: the status and the topology of the tree of brokers."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.boot import tbon
from pytest_flux.embedded.broker.core.service import ALL, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.overlay.peers import DISCONNECT, HEARTBEAT, OFFLINE, STATUS, STATUS_CHANGE, Child
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import CONTROL, RESPONSE, Message
from pytest_flux.protocol.stdlog import LOG_CRIT
from pytest_flux.reactor.clock import Clock

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.overlay.overlay import Overlay

# The streams of `overlay.trace` and `module.trace`: messages between a broker and its neighbours or its modules.

_TRACES = frozenset(("overlay.trace", "module.trace"))
_CONTROLS = {HEARTBEAT: "heartbeat", STATUS_CHANGE: "status", DISCONNECT: "disconnect"}


class Tracer:
    """Sends a response for each message that a trace request selects.

    The request is ``{typemask, topic_glob, nodeid?, names?, full?}``.
    """

    def __init__(self, request: Request, clock: Clock) -> None:
        self._request = request
        self._clock = clock
        self._types = request.field("typemask", int)
        self._glob = request.field("topic_glob", str)
        self._rank = request.field("nodeid", int, -1)
        self._names = request.field("names", list, [])
        self._full = request.field("full", bool, False)

    def __call__(self, prefix: str, rank: int, message: Message, name: str | None = None) -> None:
        """Report a message from or to the neighbour ``rank``, or the module ``name`` if ``rank`` is -1."""
        # Do not report messages that belong to a trace: two traces would report each other endlessly.
        if message.topic in _TRACES or not self._fits(rank, message):
            return
        if self._names and name not in self._names:
            return
        errnum = message.errnum if message.type == RESPONSE else 0
        self._request.respond(
            {
                "timestamp": self._clock.time(),
                "prefix": prefix,
                "rank": rank,
                "name": name,
                "type": message.type,
                "topic": _topic(message),
                "payload_size": 0 if errnum else len(message.payload or b""),
                "payload": _json(message) if self._full and not errnum else None,
                "errnum": errnum,
                "errstr": (message.text() or "") if self._full and errnum else "",
            }
        )

    def _fits(self, rank: int, message: Message) -> bool:
        if self._types and not message.type & self._types:
            return False
        if self._rank not in (-1, rank):
            return False
        if self._glob in ("", "*"):
            return True
        from fnmatch import fnmatchcase

        return message.topic is not None and fnmatchcase(message.topic, self._glob)


def _topic(message: Message) -> str:
    if message.type == CONTROL:
        return f"{_CONTROLS.get(message.aux1, 'unknown')} {message.aux2}"
    return message.topic or ""


def _json(message: Message) -> object:
    try:
        return message.json() if message.payload else None
    except ProtocolError:
        return None


class OverlayService(Service):
    """Answers requests about the overlay network of this broker."""

    name = "overlay"

    def __init__(
        self, router: Router, log: BrokerLog, attributes: Attributes, overlay: Overlay, clock: Clock
    ) -> None:
        super().__init__(router, log)
        self._attributes = attributes
        self._overlay = overlay
        self._clock = clock
        self._tracers: dict[Request, Tracer] = {}

    def configure(self, config: dict[str, Any]) -> None:
        """Apply ``torpid_min`` and ``torpid_max``, which may change at any time."""
        for name, value in tbon.check_torpid(self._attributes, config).items():
            self._attributes.set(name, value)

    def _health(self) -> dict[str, Any]:
        overlay, now = self._overlay, self._clock.monotonic()
        return {
            "rank": self.router.rank,
            "status": STATUS[overlay.status],
            "duration": now - overlay.since,
            "children": [
                {
                    "rank": child.rank,
                    "status": STATUS[child.status],
                    "duration": now - child.since,
                    **({"error": child.error} if child.error and not child.is_online else {}),
                }
                for child in overlay.children.values()
            ],
        }

    @method("health", roles=ALL, waits=True)
    def health(self, request: Request) -> Answer | Later:
        """→ ``{rank, status, duration, children}``. If streaming, again after each change."""
        if not request.message.is_streaming:
            return self._health()
        request.respond(self._health())
        return self.hold(request)

    @method("topology", roles=ALL)
    def topology(self, request: Request) -> Answer:
        """``{rank}`` → ``{rank, size, children}``, recursively. ENOENT unless ``rank`` is this broker or a child."""
        rank = request.field("rank", int)
        if rank != self.router.rank and rank not in self._overlay.children:
            raise FluxError(errno.ENOENT, "requested rank is not this broker or its direct child")
        return self.router.topology.subtree_json(rank)

    @method("monitor", waits=True)
    def monitor(self, request: Request) -> Answer | Later:
        """→ ``{rank, status, torpid}`` for each child that is not offline, and again after each change."""
        request.require_streaming()
        for child in self._overlay.children.values():
            if child.status != OFFLINE or child.is_torpid:
                self._tell(request, child)
        return self.hold(request)

    @method("trace", waits=True)
    def trace(self, request: Request) -> Later:
        """``{typemask, topic_glob, nodeid, full?}`` → each selected message from or to a neighbour."""
        request.require_streaming()
        tracer = Tracer(request, self._clock)
        self._tracers[request] = tracer
        self._overlay.tracers.append(tracer)
        return self.hold(request)

    def abandoned(self, request: Request) -> None:
        """End the trace of a client that has disconnected or cancelled its request."""
        tracer = self._tracers.pop(request, None)
        if tracer is not None:
            self._overlay.tracers.remove(tracer)

    @method("disconnect-subtree")
    def disconnect_subtree(self, request: Request) -> Answer:
        """``{rank}``: disconnect a child."""
        rank = request.field("rank", int)
        child = self._overlay.children.get(rank)
        if child is None:
            raise FluxError(errno.ENOENT, "requested rank is not this broker's direct child")
        if not child.is_online:
            raise FluxError(errno.EINVAL, f"rank {rank} is already {STATUS[child.status]}")
        self._overlay.disconnect(child)
        return None

    @method("disconnect-parent")
    def disconnect_parent(self, request: Request) -> Answer:
        """``{reason}``: disconnect this broker from its parent."""
        self._overlay.log(LOG_CRIT, f"disconnecting: {request.field('reason', str)}")
        self._overlay.lose_parent()
        return None

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ the number of neighbours, and of their unanswered requests."""
        overlay = self._overlay
        children, link = overlay.children.values(), overlay.parent
        parent = link.peer if link is not None else None
        return {
            "child-count": len(children),
            "child-connected": len(overlay.online),
            "parent-count": int(self.router.rank > 0),
            "parent-rpc": 0 if parent is None else len(parent.pending),
            "child-rpc": sum(len(child.peer.pending) for child in children if child.peer is not None),
            "interthread": {"sendq": 0, "recvq": 0},
        }

    def _tell(self, request: Request, child: Child) -> None:
        request.respond({"rank": child.rank, "status": STATUS[child.status], "torpid": child.is_torpid})

    def changed(self, child: Child) -> None:
        """Called when the status of a child has changed: send the change to the clients that watch the status."""
        for request in list(self.held):
            if request.topic == "overlay.health":
                request.respond(self._health())
            elif request.topic == "overlay.monitor":
                self._tell(request, child)
