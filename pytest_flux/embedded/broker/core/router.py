"""Route messages to local services, local clients and neighbouring brokers.

Each hop pushes the sender of a request onto the request's route stack, and the response pops the routes on its way
back (RFC 3, message route stack). Events go up to rank 0, which numbers them, and then down to every broker in order.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from itertools import count
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import (
    EVENT,
    FLAG_NORESPONSE,
    FLAG_PRIVATE,
    FLAG_STREAMING,
    FLAG_UPSTREAM,
    MAX_PAYLOAD,
    NODEID_ANY,
    REQUEST,
    ROLE_LOCAL,
    ROLE_OWNER,
    Message,
    encode_json,
    encode_text,
)

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.topology import Topology

Receiver = Callable[[Message], None]
EventCallback = Callable[[Message], None]


_EIO_TEXT = "internal error, see the broker's log"


def _call_directly(callback: Callable[..., object], *arguments: object) -> bool:
    callback(*arguments)
    return True


def _size_error(message: Message) -> str | None:
    """The error text if a message is so long that other brokers would disconnect us for it; else None."""
    size = 0 if message.payload is None else len(message.payload)
    return None if size <= MAX_PAYLOAD else f"payload of {size} bytes exceeds the limit of {MAX_PAYLOAD}"


class Router:
    """Routes the messages of one broker. ``peers`` has, for each connected neighbour, the function that sends to it.

    ``call`` calls a function, and returns whether that succeeded (see Reactor.call). If the receiver of a request
    raises an exception, only this request gets an error.
    """

    def __init__(self, uuid: str, rank: int, topology: Topology, call: Callable[..., bool] = _call_directly) -> None:
        self._call = call
        self.call_service: Callable[[Receiver, Message], bool] = call
        """Passes a request to a local service. A profiler may wrap it."""
        self.uuid = uuid
        self.rank = rank
        self.topology = topology
        self.size = topology.size
        self.has_fake_nodes = False
        self.powered_off: set[int] = set()
        """The fake nodes that are switched off."""
        self.on_power_off: list[Callable[[], None]] = []
        self.condensed_size = 0
        """This broker serves the requests for all ranks below this number (boot/condensed.py)."""
        # The user id of the instance owner, which is fictitious if our own user is a guest.
        self.owner = os.getuid()
        self.parent = topology.parent(rank)
        self.services: dict[str, Receiver] = {}
        self.routes: dict[str, Receiver] = {uuid: self._receive_own}
        self.peers: dict[int, Receiver] = {}
        self.on_event: list[EventCallback] = []
        self.tracers: list[Callable[[str, int, Message, str], None]] = []
        self._calls: dict[int, Callable[[Message], None]] = {}
        self._subscriptions: list[tuple[str, EventCallback]] = []
        self.on_request: Callable[[Message], bool] | None = None
        """Called before a request goes to a local service. True means that it will route the request later."""
        self._matchtags = count(1)
        self._sequence = 0

    @property
    def apparent_size(self) -> int:
        """The size that programs see. In a condensed instance, it exceeds the number of brokers."""
        return self.condensed_size or self.size

    def broker_of(self, rank: int) -> int:
        """The broker that runs the processes of a rank: rank 0 for a fake node without a broker."""
        return 0 if self.has_fake_nodes and rank >= self.size else rank

    # -- requests and responses

    def request(self, message: Message) -> None:
        """Route a request by its upstream flag and nodeid, as flux-core's broker_request_send does."""
        service = self.services.get((message.topic or "").partition(".")[0])
        nodeid = message.nodeid
        if message.flags & FLAG_UPSTREAM and nodeid == self.rank:
            self._to_parent(message)
        elif nodeid == NODEID_ANY or message.flags & FLAG_UPSTREAM:
            if service is not None:
                self._serve(service, message)
            else:
                self._to_parent(message)
        elif nodeid == self.rank or (nodeid < self.condensed_size and nodeid not in self.powered_off):
            if service is not None:
                self._serve(service, message)
            else:
                self._refuse_unknown(message)
        elif self.broker_of(nodeid) != nodeid and self._is_for_process(message):
            # Rank 0 runs the job shells and other processes of fake nodes, and so has their services.
            if service is not None and self.rank == 0:
                self._serve(service, message)
            else:
                self._to_parent(message)
        else:
            hop = self.topology.next_hop(self.rank, nodeid)
            peer = self.peers.get(hop) if hop is not None else None
            if peer is not None:
                self._forward(peer, message)
            else:
                self.refuse(message, errno.EHOSTUNREACH)

    def _is_for_process(self, message: Message) -> bool:
        name = (message.topic or "").partition(".")[0]
        if name == "rexec":
            return not self.condensed_size and message.nodeid not in self.powered_off
        return "-shell-" in name

    def _serve(self, service: Receiver, message: Message) -> None:
        if self.on_request is not None and self.on_request(message):
            return
        if not self.call_service(service, message):
            self.refuse(message, errno.EIO, _EIO_TEXT)

    def _to_parent(self, message: Message) -> None:
        if self.parent is None:
            if message.flags & FLAG_UPSTREAM:
                self.refuse(message, errno.EHOSTUNREACH)
            else:
                self._refuse_unknown(message)
        elif (peer := self.peers.get(self.parent)) is not None:
            self._forward(peer, message)
        else:
            self.refuse(message, errno.EHOSTUNREACH)

    def _forward(self, peer: Receiver, message: Message) -> None:
        error_message = _size_error(message)
        if error_message is None:
            peer(message)
        else:
            self.refuse(message, errno.EMSGSIZE, error_message)

    def _refuse_unknown(self, message: Message) -> None:
        self.refuse(message, errno.ENOSYS, f"No service matching {message.topic} is registered")

    def refuse(self, message: Message, errnum: int, text: str | None = None) -> None:
        """Answer a request with an error, because its service is missing or has failed."""
        if message.wants_response:
            response = message.response(encode_text(text), errnum)
            response.userid, response.rolemask = os.getuid(), ROLE_OWNER
            self.respond(response)

    def has_way_back(self, request: Message) -> bool:
        """Whether the neighbour or client from which a request came is still connected."""
        return not request.routes or request.routes[-1] in self.routes

    def respond(self, message: Message) -> None:
        """Route a response back. It is dropped if the neighbour or client that sent the request has disconnected."""
        if message.routes:
            receiver = self.routes.get(message.routes.pop())
            if receiver is not None:
                if (error_message := _size_error(message)) is not None:
                    message.aux1, message.payload = errno.EMSGSIZE, encode_text(error_message)
                receiver(message)

    # -- requests of the broker itself

    def rpc(
        self,
        topic: str,
        payload: dict[str, Any] | bytes | None = None,
        callback: Callable[[Message], None] | None = None,
        *,
        nodeid: int = NODEID_ANY,
        upstream: bool = False,
        streaming: bool = False,
    ) -> int:
        """Send a request of the broker itself, and return its matchtag. ``callback`` gets each response.

        With ``upstream``, the request goes to the parent even if this broker has the service.
        """
        flags = FLAG_STREAMING if streaming else 0
        matchtag = 0
        if callback is None:
            flags |= FLAG_NORESPONSE
        else:
            matchtag = next(self._matchtags)
            self._calls[matchtag] = callback
        if upstream:
            flags |= FLAG_UPSTREAM
            nodeid = self.rank
        self.request(
            Message(
                REQUEST,
                topic,
                encode_json(payload) if isinstance(payload, dict) else payload,
                flags=flags,
                userid=os.getuid(),
                rolemask=ROLE_OWNER | ROLE_LOCAL,
                aux1=nodeid,
                aux2=matchtag,
                routes=[self.uuid],
            )
        )
        return matchtag

    def _receive_own(self, message: Message) -> None:
        callback = self._calls.get(message.matchtag)
        if callback is None:
            return
        if message.errnum or not message.is_streaming:
            del self._calls[message.matchtag]
        self._call(callback, message)

    # -- events

    def subscribe(self, prefix: str, callback: EventCallback) -> None:
        """Call ``callback`` with every event whose topic begins with ``prefix``."""
        self._subscriptions.append((prefix, callback))

    def unsubscribe(self, callback: EventCallback) -> None:
        """End all subscriptions with this callback."""
        self._subscriptions = [entry for entry in self._subscriptions if entry[1] != callback]

    def publish(self, topic: str, payload: bytes | None = None, *, private: bool = False) -> None:
        """Publish an event of the broker itself."""
        self.send_event(
            Message(
                EVENT,
                topic,
                payload,
                flags=FLAG_PRIVATE if private else 0,
                userid=os.getuid(),
                rolemask=ROLE_OWNER,
            )
        )

    def send_event(self, message: Message) -> int:
        """Send an event to the parent, and return 0. FluxError EMSGSIZE if the event is too long.

        Rank 0 has no parent: it numbers the event, sends it to all brokers, and returns the number.
        """
        if (error_message := _size_error(message)) is not None:
            raise FluxError(errno.EMSGSIZE, error_message)
        if self.parent is not None:
            peer = self.peers.get(self.parent)
            if peer is not None:
                peer(message)
            return 0
        self._sequence = (self._sequence + 1) & 0xFFFFFFFF or 1
        message.aux1 = self._sequence
        self.receive_event(message)
        return self._sequence

    def receive_event(self, message: Message) -> None:
        """Pass a numbered event on to our children, then to the subscribers of this broker."""
        for rank in list(self.peers):
            if rank != self.parent:
                self.peers[rank](message)
        for prefix, callback in self._subscriptions:
            if (message.topic or "").startswith(prefix):
                self._call(callback, message)
        for deliver in self.on_event:
            self._call(deliver, message)

    def add_service(self, name: str, receiver: Receiver) -> None:
        """Register a service. FluxError EEXIST if the name is in use."""
        if name in self.services:
            raise FluxError(errno.EEXIST)
        self.services[name] = receiver
