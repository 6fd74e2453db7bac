"""The overlay network (TBON): the links to parent and children, their status, and what happens if one is lost.

Sockets
-------

flux-core connects its brokers with ZeroMQ over TCP, with CURVE keys, or over ``ipc://`` on one host. Embedded brokers
always run on one host, so a link is a UNIX stream socket: each broker that has children listens on one in the rundir
(``ipc://RUNDIR/tbon-RANK``). The kernel then authenticates the peer's user, reports the end of a peer at once, and
applies back-pressure; no library and no key exchange is needed. The frames are those of the local socket (RFC 3 in
the framing of connector-local), and the requests between neighbours are flux-core's: ``overlay.hello``,
``overlay.goodbye``, and control messages for heartbeat, status and disconnect (src/broker/overlay.c).

What a link promises
--------------------

* Messages arrive in order and unchanged, or the link is lost. Nothing is resent.
* Every request that was sent over a link gets an answer. :class:`Peer` remembers the header of each pending request;
  when the link is lost, the broker itself answers them with EHOSTUNREACH.
* A message keeps its credentials, except ROLE_LOCAL, which only the client's own broker may grant.
* Only brokers that the launcher started can join. Any process of the user can connect to the socket, so
  ``overlay.hello`` must contain the secret of the instance, which rank 0 creates at each boot and publishes in its
  business card over PMI. With a ``[bootstrap]`` table there is no PMI: each parent writes a secret for its children
  into a file next to its socket (mode 0600).
* A slow link is never cut. Data that a neighbour has not read yet waits in a file in the rundir (see
  Stream), and a parent handles no further requests of a child that has not read its answers (see UsockServer,
  ``waits``). A child always reads, so parent and child cannot block each other.

How a loss is noticed
---------------------

A broker that ends closes its socket: both neighbours notice at once. A broker that hangs (SIGSTOP, a blocked disk)
keeps its socket open. So each broker sends heartbeats when it has nothing else to send. If a child sends nothing, its
parent marks it torpid, but does not drop it, because the child may recover. A child that lost its parent cannot
reconnect, as in flux-core: it shuts down (``state_machine.lose_parent``). A parent that lost a child marks the
subtree lost, drops it from all groups, and goes on.

The status is reported upwards: a broker combines the states of its children into the status of its subtree, and
reports each change to its parent.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.overlay.parent_link import IPC, ParentLink
from pytest_flux.embedded.broker.overlay.peers import (
    DISCONNECT,
    FULL,
    LOST,
    OFFLINE,
    PARTIAL,
    STATUS,
    STATUS_CHANGE,
    UNKNOWN,
    Child,
    Peer,
    Tracers,
    check_hello,
    subtree_status,
)
from pytest_flux.embedded.broker.overlay.secret_file import remove_secret, secret_path, write_secret
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.limits import UNREAD_OF_PEER
from pytest_flux.protocol.message import (
    CONTROL,
    EVENT,
    REQUEST,
    RESPONSE,
    ROLE_LOCAL,
    ROLE_OWNER,
    Message,
    encode_json,
    encode_text,
)
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR
from pytest_flux.reactor.usock import Connection, UsockServer

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.reactor.reactor import Reactor


class Overlay:
    """The links of one broker to its neighbours.

    ``on_change`` callbacks get a child whose status has changed. ``on_congestion`` callbacks get True when the parent
    reads too slowly, so that senders must pause, and False when it has caught up. During such a pause, we do not read
    from our own children, so that messages on their way to rank 0 do not fill any broker's memory. If a child reads
    too slowly, senders do not pause: a suspended child must not block its siblings.
    """

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        log: BrokerLog,
        *,
        admits_children: Callable[[], bool],
        parent_lost: Callable[[], None],
    ) -> None:
        self._reactor = reactor
        self._clock = reactor.clock
        self._router = router
        self._attributes = attributes
        self._log = log
        self._admits_children = admits_children
        self._parent_lost = parent_lost
        now = self._clock.monotonic()
        self.children = {rank: Child(rank, now) for rank in router.topology.children(router.rank)}
        self.parent: ParentLink | None = None
        self.status = PARTIAL if self.children else FULL
        self.since = now
        self.on_change: list[Callable[[Child], None]] = []
        self.on_congestion: list[Callable[[bool], None]] = []
        self.tracers: Tracers = []
        self.secret: str | None = None
        self._written_secret: tuple[str, str] | None = None
        self._server: UsockServer | None = None
        self._ranks: dict[str, int] = {}
        self._parted: Callable[[], None] | None = None
        self._is_congested = False

    def bind(self, uri: str, *, writes_secret: bool = False) -> None:
        """Listen for children at an ``ipc://`` URI. OSError if the socket cannot be bound.

        With ``writes_secret``, create a secret for these children, and write it to a file next to the socket.
        """
        if writes_secret:
            path = secret_path(uri.removeprefix(IPC))
            self._written_secret = path, write_secret(path)
        self._server = UsockServer(
            self._reactor,
            uri.removeprefix(IPC),
            self._receive,
            self._disconnected,
            limit=UNREAD_OF_PEER,
            spool=self._attributes.get("rundir"),
            waits=True,
        )
        self.log(LOG_DEBUG, f"listening on {uri}")

    # -- the parent

    def connect(self, endpoint: str, connected: Callable[[], None]) -> None:
        """Connect to the parent, then call ``connected``. Retry until tbon.connect_timeout has passed."""
        rank = self._router.parent
        assert rank is not None

        def accepted() -> None:
            assert self.parent is not None
            assert self.parent.peer is not None
            self._link(self.parent.peer)
            connected()

        self.parent = ParentLink(
            self,
            self._reactor,
            self._router,
            self._attributes,
            rank,
            endpoint,
            self.secret,
            accepted,
            self.lose_parent,
        )

    def lose_parent(self) -> None:
        """End this broker, because the parent is lost or cannot be reached."""
        link, self.parent = self.parent, None
        if link is None:
            return
        link.close()
        if link.peer is not None:
            if self._parted is not None:
                # This broker is shutting down anyway: drop the requests that the parent has not answered.
                link.peer.pending.abandon()
            self._unlink(link.peer, "overlay disconnect")
        if self._parted is not None:
            self._parted()
        else:
            self._parent_lost()

    def part(self, parted: Callable[[], None]) -> None:
        """Say goodbye to the parent, then call ``parted``."""
        if self.parent is None or self.parent.peer is None:
            self._reactor.call_soon(parted)
        else:
            self._parted = parted
            self.parent.part()

    def congest(self, congested: bool) -> None:
        """Called when the parent reads too slowly (True), and when it has caught up (False)."""
        self._is_congested = congested
        for child in self.children.values():
            if child.connection is not None:
                child.connection.pause(congested)
        for changed in self.on_congestion:
            changed(congested)

    # -- from children

    def _receive(self, connection: Connection, message: Message) -> None:
        message.rolemask &= ~ROLE_LOCAL
        rank = self._ranks.get(connection.uuid)
        if rank is None:
            self._admit(connection, message)
            return
        child, router = self.children[rank], self._router
        assert child.peer is not None
        child.heard_at = self._reactor.monotonic()
        for trace in self.tracers:
            trace("rx", rank, message)
        if message.type == REQUEST and message.routes is not None:
            if message.topic == "overlay.goodbye":
                self._take_leave(child, message)
            else:
                message.routes.append(child.peer.uuid)
                router.request(message)
        elif message.type == RESPONSE:
            child.peer.pending.settle(message)
            router.respond(message)
        elif message.type == EVENT:
            router.send_event(message)
        elif message.type == CONTROL and message.aux1 == STATUS_CHANGE:
            self.set_status(child, message.aux2 if 0 <= message.aux2 < len(STATUS) else UNKNOWN)

    def _take_leave(self, child: Child, message: Message) -> None:
        assert child.connection is not None
        response = message.response()
        response.rolemask = ROLE_OWNER
        child.connection.send(response)
        self.drop(child, OFFLINE, "administrative shutdown")

    def _admit(self, connection: Connection, message: Message) -> None:
        if message.topic != "overlay.hello" or not self._admits_children():
            self._send_away(connection)
            return
        try:
            secret = self._written_secret[1] if self._written_secret is not None else self.secret
            child, uuid, status = check_hello(
                message.json(bounded=True), self.children, self._router.rank, self._version, secret
            )
        except ProtocolError, KeyError, TypeError, ValueError:
            connection.send(message.response(None, errno.EPROTO))
            return
        except FluxError as error:
            text = error.text or ""
            self.log(LOG_ERR, f"rejecting connection: {text}")
            connection.send(message.response(encode_text(text), error.errnum))
            return
        host = f"{self._attributes.host_of(child.rank)} (rank {child.rank})"
        severity = LOG_DEBUG
        if child.is_online:
            self.log(LOG_ERR, f"{host} reconnected after crash, dropping old connection state")
            self.drop(child, LOST)
            severity = LOG_ERR
        self._ranks[connection.uuid] = child.rank
        child.connection, child.peer = (
            connection,
            Peer(child.rank, uuid, connection.send, self.tracers, self._reactor.monotonic),
        )
        child.heard_at = self._reactor.monotonic()
        self._link(child.peer)
        self.set_status(child, status)
        self.log(severity, f"accepting connection from {host} status {STATUS[status]}")
        response = message.response(encode_json({"uuid": self._router.uuid}))
        response.rolemask = ROLE_OWNER
        connection.send(response)
        if self._is_congested:
            connection.pause(True)

    @property
    def _version(self) -> str:
        return self._attributes.get("version") or ""

    def _send_away(self, connection: Connection) -> None:
        connection.send(Message(CONTROL, aux1=DISCONNECT, userid=os.getuid(), rolemask=ROLE_OWNER))
        connection.close()

    def _disconnected(self, connection: Connection) -> None:
        if connection.uuid in self._ranks:
            races.delay(races.steps.LOSS, 0, lambda: self._lose(connection))

    def _lose(self, connection: Connection) -> None:
        rank = self._ranks.get(connection.uuid)
        if rank is not None and self.children[rank].connection is connection:
            self.log_lost(self.children[rank], "failed")
            self.drop(self.children[rank], LOST, "lost connection")

    def log_lost(self, child: Child, why: str) -> None:
        """Log that a child and its subtree are lost."""
        count = self._router.topology.descendant_count(child.rank)
        also = f" and severed contact with {count} other nodes" if count else ""
        self.log(LOG_ERR, f"{self._attributes.host_of(child.rank)} (rank {child.rank}) {why}{also}")

    def disconnect(self, child: Child) -> None:
        """Disconnect a child, because a client has requested that."""
        if child.connection is not None:
            child.connection.send(Message(CONTROL, aux1=DISCONNECT, userid=os.getuid(), rolemask=ROLE_OWNER))
        self.log_lost(child, "disconnected by request")
        self.drop(child, LOST, "administrative disconnect")

    def drop(self, child: Child, status: int, reason: str = "") -> None:
        """Drop the link to a child, and set the status of its subtree."""
        connection, peer, child.connection, child.peer = child.connection, child.peer, None, None
        if connection is not None:
            self._ranks.pop(connection.uuid, None)
            connection.close()
        if peer is not None:
            self._unlink(peer)
            self._disconnect_clients()
        child.error, child.is_torpid = reason, False
        self.set_status(child, status)

    def _disconnect_clients(self) -> None:
        """Report to the neighbours which clients were lost with a child. Local services notice that themselves."""
        peers = [child.peer for child in self.children.values()]
        if self.parent is not None:
            peers.append(self.parent.peer)
        for peer in filter(None, peers):
            for message in peer.pending.disconnects(self._router.has_way_back):
                peer.send(message)

    # -- routes

    def _link(self, peer: Peer) -> None:
        self._router.peers[peer.rank] = peer.send
        self._router.routes[peer.uuid] = peer.send

    def _unlink(self, peer: Peer, reason: str | None = None) -> None:
        router = self._router
        router.peers.pop(peer.rank, None)
        router.routes.pop(peer.uuid, None)
        for request in peer.pending.abandon():
            router.refuse(request, errno.EHOSTUNREACH, reason)

    # -- status

    def set_status(self, child: Child, status: int) -> None:
        """Set the status of a child. If that changes the status of our subtree, report it to the parent."""
        if child.status == status:
            return
        child.status, child.since = status, self._clock.monotonic()
        mine = subtree_status(list(self.children.values()))
        if mine != self.status:
            self.status, self.since = mine, self._clock.monotonic()
            if self.parent is not None:
                self.parent.tell_status(mine)
        for changed in list(self.on_change):
            changed(child)

    @property
    def online(self) -> list[int]:
        """The ranks of the children that are online."""
        return [rank for rank, child in self.children.items() if child.is_online]

    @property
    def is_childless(self) -> bool:
        """Whether no child subtree is online."""
        return not self.online

    def close(self) -> None:
        """Close all links and the socket."""
        if self.parent is not None:
            self.parent.close()
        if self._server is not None:
            self._ranks.clear()
            self._server.close()
        if self._written_secret is not None:
            remove_secret(self._written_secret[0])
            self._written_secret = None

    def log(self, severity: int, text: str) -> None:
        """Write to the log, with the overlay as the source."""
        self._log.write(severity, text, "overlay")


_LONGEST, _SHORTEST = 5.0, 0.1


class TorpidWatch:
    """Sends heartbeats to the parent, and checks whether the children send them, as long as the reactor runs.

    As in flux-core, the check runs at each heartbeat event if the module heartbeat is loaded, else every five
    seconds.
    """

    def __init__(self, overlay: Overlay, reactor: Reactor, attributes: Attributes) -> None:
        self._overlay = overlay
        self._reactor = reactor
        self._attributes = attributes

    def start(self) -> None:
        """Start, unless this broker has no neighbours."""
        if self._overlay.children or self._overlay.parent is not None:
            self._arm()

    def _arm(self) -> None:
        period = min(_LONGEST, max(_SHORTEST, self._attributes.duration("tbon.torpid_min")))
        self._reactor.call_later(period, self._look)

    def _look(self) -> None:
        self._arm()
        if self._overlay.parent is not None:
            self._overlay.parent.beat(self._attributes.duration("tbon.torpid_min"))
        limit = self._attributes.duration("tbon.torpid_max")
        for child in self._overlay.children.values():
            if child.is_online:
                silence = self._reactor.monotonic() - child.heard_at
                self._judge(child, silence, is_torpid=0 < limit <= silence)

    def _judge(self, child: Child, silence: float, *, is_torpid: bool) -> None:
        if child.is_torpid == is_torpid:
            return
        child.is_torpid = is_torpid
        host = f"broker on {self._attributes.host_of(child.rank)} (rank {child.rank})"
        text = f"has been unresponsive for {format_duration(silence)}" if is_torpid else "is responsive now"
        self._overlay.log(LOG_ERR, f"{host} {text}")
        for changed in list(self._overlay.on_change):
            changed(child)
