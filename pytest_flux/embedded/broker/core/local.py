"""The broker's local socket, to which clients connect (flux-core's connector-local)."""

from __future__ import annotations

import errno
import os
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.embedded.broker.core.flow import Ledger, Total
from pytest_flux.embedded.broker.core.leniency_reports import answer_report
from pytest_flux.embedded.broker.core.service import Request
from pytest_flux.embedded.pedantic import reporter
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.limits import (
    MAX_NAME,
    NAMES_OF_CLIENT,
    OPEN_REQUESTS_OF_CLIENT,
    SUBSCRIPTIONS_OF_CLIENT,
    UNREAD_OF_CLIENT,
)
from pytest_flux.protocol.message import (
    EVENT,
    FLAG_NORESPONSE,
    FLAG_PRIVATE,
    FLAG_UPSTREAM,
    REQUEST,
    RESPONSE,
    ROLE_NONE,
    ROLE_OWNER,
    ROLE_USER,
    ROLE_WATCHED,
    USERID_UNKNOWN,
    Message,
)
from pytest_flux.reactor.usock import Connection, UsockServer, owner_only
from pytest_flux.system.process_table import ancestors_of

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.node_socket import NodeSocket
    from pytest_flux.embedded.broker.core.ports import Admission, Congestion
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.reactor.clock import Clock, Timer
    from pytest_flux.reactor.reactor import Reactor
    from pytest_flux.system.sockets import socket


class Role(Protocol):
    """The rights of the user of a site. See ``guests/role.py``."""

    is_guest: bool
    owner_uri: str

    def admit(self, connection: Connection) -> None:
        """Set the role of a new client."""

    def intercept(self, request: Message, pid: int) -> bool:
        """Prepare a request for routing. Return True if it has been answered instead."""


# The memory that a subscription needs in addition to its text, in bytes.
_NAME = 128
# The most hops that a client's request may have.
_MAX_RELAYS = 64
# How many services are notified of a lost client in one round of the reactor.
_AT_ONCE = 256
_BEFORE_INIT = frozenset(("state-machine.wait", "state-machine.get", "attr.get", "log.dmesg"))


class Client:
    """A connected client, and everything that must be undone when it disconnects.

    ``receive`` is called with requests to the client's services. If ``is_spared`` is set, the faults that tests cause
    on purpose do not affect the client. ``origin`` is its fake node and process id, until they have been checked.
    A client ``is_observer`` if it is the plugin, watching a test in the background.
    """

    __slots__ = (
        "connection",
        "contacted",
        "is_observer",
        "is_spared",
        "ledger",
        "named",
        "origin",
        "receive",
        "services",
        "subscriptions",
    )

    def __init__(self, connection: Connection, ledger: Ledger) -> None:
        self.connection = connection
        self.receive: Callable[[Message], None] = connection.send
        self.ledger = ledger
        self.subscriptions: dict[str, int] = {}
        self.services: set[str] = set()
        self.contacted: set[tuple[str, int, int]] = set()
        self.named = 0
        self.is_spared = self.is_observer = False
        self.origin: tuple[str, int] | None = None

    def remember(self, name: str) -> None:
        """Count the bytes of a subscription's or service's name. FluxError if the client's names are too long."""
        size = len(name) + _NAME
        if self.named + size > NAMES_OF_CLIENT:
            raise FluxError(errno.ENOSPC, f"over the limit of {NAMES_OF_CLIENT} bytes of names")
        self.named += size

    def forget(self, name: str) -> None:
        """Stop counting the name of a subscription or service that has ended."""
        self.named -= len(name) + _NAME


class Delay:
    """Delivers each message after ``seconds`` by the instance's clock. Messages keep their order."""

    def __init__(self, clock: Clock) -> None:
        self.seconds = 0.0
        self._clock = clock
        self._late: deque[tuple[Timer, Callable[[], None]]] = deque()

    def deliver(self, receive: Callable[[Message], None], message: Message) -> None:
        """Pass a message to ``receive`` after the delay."""
        if message.topic == reporter.TOPIC:
            # This request is ours. A command needs the answer even if it loses the connection during the delay.
            receive(message)
            return
        self._late.append((self._clock.call_later(self.seconds, self._next), partial(receive, message)))

    def _next(self) -> None:
        self._late.popleft()[1]()

    def change(self, seconds: float) -> None:
        """Set the delay. Deliver all waiting messages immediately, so that new messages do not overtake them."""
        self.seconds = seconds
        while self._late:
            self._late[0][0].cancel()
            self._next()


class LocalConnector:
    """The clients of one broker: authentication, subscriptions, services, and clean-up after they disconnect."""

    def __init__(
        self,
        path: str,
        rundir: str,
        reactor: Reactor,
        router: Router,
        overlay: Congestion,
        config: dict[str, Any],
        connector: Admission,
        is_online: Callable[[], bool],
        initial_program: Callable[[], int],
        role: Role | None = None,
        node_socket: NodeSocket | None = None,
    ) -> None:
        self._role = role
        self._node_socket = node_socket
        self._reactor = reactor
        self._router = router
        self._config = config
        self._connector = connector
        self._is_online = is_online
        self._initial_program = initial_program
        self._clients: dict[str, Client] = {}
        self.on_disconnect: Callable[[], None] = lambda: None
        self._is_paused = False
        self._open_requests = Total()
        self._delay = Delay(reactor.clock)
        self._intercepted: dict[str, Callable[[Client, Request], dict[str, int] | None]] = {
            "connector-local.disconnect-all": self._disconnect_all,
            reporter.TOPIC: self._report_leniency,
            "connector-local.node": self._set_origin,
            "connector-local.outage": self._set_outage,
            "connector-local.pid": self._set_pid,
            "connector-local.prepare-outage": self._prepare_outage,
            "connector-local.slow": self._slow,
            "connector-local.spare": self._spare,
            "event.subscribe": self._subscribe,
            "event.unsubscribe": self._unsubscribe,
            "service.add": self._add_service,
            "service.remove": self._remove_service,
        }
        serve = partial(
            UsockServer,
            reactor,
            on_message=self._receive,
            on_disconnect=self._forget,
            limit=UNREAD_OF_CLIENT,
            spool=rundir,
        )
        # Open the owner's socket first: the fixture looks for it as soon as it has reached the other one.
        self._owner_server = None if role is None else serve(role.owner_uri.removeprefix("local://"))
        self._serve_users = partial(serve, authorize=self._authorize, on_connect=self._connected)
        self._server = self._serve_users(path)
        self._spared_server: UsockServer | None = None
        router.on_event.append(self._deliver_event)
        overlay.on_congestion.append(self._pause)

    def close(self) -> None:
        """Disconnect all clients and remove the socket."""
        for server in (self._server, self._owner_server, self._spared_server, self._node_socket):
            if server is not None:
                server.close()

    def waiting_pids(self) -> list[int]:
        """The process ids of the clients that have unanswered requests."""
        return [client.connection.pid for client in self._clients.values() if client.ledger.has_open_requests]

    def connect(self, sock: socket, pid: int) -> Client:
        """Serve a child process as a client. ``sock`` is our end of a socket pair."""
        client = self._client(self._server.admit(sock, os.getuid(), ROLE_OWNER, pid))
        client.is_spared = True
        self._route(client)
        return client

    def pid_of(self, request: Message) -> int:
        """Return the process id of a request's sender, or 0 if it is not a client of this broker."""
        client = self._clients.get((request.routes or [""])[0])
        return 0 if client is None else client.connection.pid

    def is_from_spared(self, request: Message) -> bool:
        """Whether the sender of a request is the fixture or the plugin."""
        client = self._clients.get((request.routes or [""])[0])
        return client is not None and client.is_spared

    def is_from_observer(self, request: Message) -> bool:
        """Whether the sender of a request only watches a test in the background."""
        client = self._clients.get((request.routes or [""])[0])
        return client is not None and client.is_observer

    def _authorize(self, uid: int) -> int:
        if self._connector.refuses(uid):
            return ROLE_NONE
        if self._role is not None and self._role.is_guest:
            # The table ``access`` describes the site. It must not admit the other users of this machine.
            return owner_only(uid)
        access = self._config.get("access") or {}
        if uid == 0 and access.get("allow-root-owner") is True:
            return ROLE_OWNER
        if (role := owner_only(uid)) != ROLE_NONE:
            return role
        return ROLE_USER if access.get("allow-guest-user") is True else ROLE_NONE

    def _connected(self, connection: Connection) -> None:
        if self._role is not None:
            self._role.admit(connection)
        if connection.rolemask & ROLE_OWNER and self._connector.demotes():
            connection.userid, connection.rolemask = USERID_UNKNOWN, ROLE_USER

    def _client(self, connection: Connection) -> Client:
        client = self._clients.get(connection.uuid)
        if client is None:
            client = self._clients[connection.uuid] = Client(
                connection, Ledger(self._router, connection, self._open_requests, self._reactor.call_soon)
            )
            self._route(client)
            if self._is_paused:
                connection.pause(True)
        return client

    def _pause(self, paused: bool) -> None:
        self._is_paused = paused
        for client in self._clients.values():
            client.connection.pause(paused)

    def _receive(self, connection: Connection, message: Message) -> None:
        if message.topic is None:
            return
        client = self._client(connection)
        if message.type == REQUEST:
            self._request(client, message)
        elif message.type == RESPONSE:
            self._router.respond(message)
        elif message.type == EVENT and message.rolemask & ROLE_OWNER:
            if message.rolemask & ROLE_WATCHED:
                from pytest_flux.embedded.broker.core.owner_rights import report

                report("events that are published without waiting for a response (Flux drops those of guests)")
            self._router.send_event(message)

    def _request(self, client: Client, message: Message) -> None:
        if message.routes is None:
            message.routes = []
        is_short = len(message.routes) <= _MAX_RELAYS and max(map(len, message.routes), default=0) <= MAX_NAME
        message.routes.append(client.connection.uuid)
        topic = message.topic or ""
        if len(topic) > MAX_NAME or not is_short:
            self._router.refuse(message, errno.EPROTO, f"topic or routes over the limit of {MAX_NAME} bytes")
            return
        if self._role is not None and self._role.intercept(message, client.connection.pid):
            return
        if topic in self._intercepted:
            if not self._router.call_service(partial(self._answer, client), message):
                self._router.refuse(message, errno.EIO)
            return
        # Only now do we know that the connection is not the plugin's own.
        if client.origin is not None and self._node_socket is not None and not client.is_spared:
            self._node_socket.check_client(*client.origin)
            client.origin = None
        if not self._is_online() and topic not in _BEFORE_INIT:
            self._router.refuse(message, errno.EAGAIN, "Upstream Flux broker is offline. Try again later.")
            return
        if message.wants_response:
            if not client.ledger.open(message):
                text = f"over the limit of {OPEN_REQUESTS_OF_CLIENT} open requests"
                self._router.refuse(message, errno.EAGAIN, text)
                return
            service = topic.rpartition(".")[0], message.nodeid, message.flags & FLAG_UPSTREAM
            if service not in client.contacted:
                try:
                    client.remember(service[0])
                except FluxError as error:
                    self._router.refuse(message, error.errnum, error.text)
                    return
                client.contacted.add(service)
            if client.services:
                # A service may need this lookup to answer its earlier ones, so keeping it back could deadlock.
                self._router.request(message)
            else:
                client.ledger.ask(message)
            return
        if topic.endswith(".disconnect"):
            client.ledger.forget(message)
        self._router.request(message)

    # -- requests that this module answers itself (flux-core's librouter)

    def _answer(self, client: Client, message: Message) -> None:
        request = Request(message, self._router.respond)
        try:
            request.respond(self._intercepted[message.topic or ""](client, request))
        except FluxError as error:
            request.error(error.errnum, error.text)
        except ProtocolError:
            request.error(errno.EPROTO)

    def _subscribe(self, client: Client, request: Request) -> None:
        topic = request.field("topic", str)
        if topic not in client.subscriptions and len(client.subscriptions) >= SUBSCRIPTIONS_OF_CLIENT:
            raise FluxError(errno.ENOSPC, f"over the limit of {SUBSCRIPTIONS_OF_CLIENT} subscriptions")
        if topic not in client.subscriptions:
            client.remember(topic)
        client.subscriptions[topic] = client.subscriptions.get(topic, 0) + 1

    def _unsubscribe(self, client: Client, request: Request) -> None:
        topic = request.field("topic", str)
        if topic not in client.subscriptions:
            raise FluxError(errno.ENOENT)
        client.subscriptions[topic] -= 1
        if not client.subscriptions[topic]:
            del client.subscriptions[topic]
            client.forget(topic)

    def _add_service(self, client: Client, request: Request) -> None:
        name = request.field("service", str)
        # Check the user of the message, not that of the connection: the owner may act for another user.
        if not request.is_owner and not name.startswith(f"{request.message.userid}-"):
            raise FluxError(errno.EPERM)
        if "." in name:
            raise FluxError(errno.EINVAL)
        client.remember(name)
        try:
            self._router.add_service(name, client.receive)
        except FluxError:
            client.forget(name)
            raise
        client.services.add(name)

    def _remove_service(self, client: Client, request: Request) -> None:
        name = request.field("service", str)
        if name not in client.services:
            raise FluxError(errno.ENOENT)
        client.services.remove(name)
        client.forget(name)
        del self._router.services[name]

    def _report_leniency(self, _: Client, request: Request) -> None:
        _check_owner(request)
        answer_report(request)

    def _set_pid(self, client: Client, request: Request) -> None:
        """``connector-local.pid {pid}``: our clients send their process id if the clock is virtual."""
        _check_owner(request)
        client.connection.pid = request.field("pid", int)

    def _set_origin(self, client: Client, request: Request) -> None:
        """``connector-local.node {host, pid}``: see ``node_socket.py``."""
        client.origin = request.field("host", str), request.field("pid", int)

    # -- faults that tests cause on purpose (instance/fault_injection/kinds/); flux-core has no such requests

    def _spare(self, client: Client, request: Request) -> None:
        """``connector-local.spare {observer?}``: exempt this client from faults. Only the plugin sends this."""
        _check_owner(request)
        client.is_spared = True
        client.is_observer = bool(request.message.payload) and request.field("observer", bool, False)
        self._route(client)

    def _disconnect_all(self, _: Client, request: Request) -> None:
        """``connector-local.disconnect-all``: disconnect clients, like a reload of connector-local in flux-core."""
        _check_owner(request)
        for connection in self._exposed_connections():
            connection.close()

    def _exposed_connections(self) -> list[Connection]:
        """The connections that faults may close."""
        spared = {uuid for uuid, client in self._clients.items() if client.is_spared}
        return [connection for uuid, connection in self._server.connections.items() if uuid not in spared]

    def _prepare_outage(self, _: Client, request: Request) -> None:
        """``connector-local.prepare-outage``: open a second socket, which stays reachable during an outage.

        A client is refused before it can ask to be spared, and the plugin shares its process with the tested code. So
        only the socket can tell the two apart.
        """
        from pytest_flux.client.control_connection import spared_socket

        _check_owner(request)
        if self._spared_server is None:
            path = spared_socket(self._server.path)
            try:
                self._spared_server = self._serve_users(path)
            except OSError as error:
                raise FluxError(error.errno or errno.EINVAL, f"outage: cannot listen on {path}: {error}") from None

    def _set_outage(self, _: Client, request: Request) -> None:
        """``connector-local.outage {down}``: disconnect and refuse the tested code, or admit it again."""
        _check_owner(request)
        is_down = request.field("down", bool)
        self._server.is_down_for = lambda pid: is_down and not self._is_own_process(pid)
        for connection in self._exposed_connections():
            if self._server.is_down_for(connection.pid):
                connection.close()

    def _is_own_process(self, pid: int) -> bool:
        """Whether a process works for the instance, as jobs and prologs do. The initial program is the user's."""
        lineage = {pid, *ancestors_of(pid)}
        return os.getpid() in lineage and self._initial_program() not in lineage

    def _slow(self, _: Client, request: Request) -> None:
        """``connector-local.slow {seconds}``: delay all answers to clients by this time; 0 ends the delay."""
        _check_owner(request)
        self._delay.change(request.field("seconds", float))
        for client in self._clients.values():
            self._route(client)

    def _route(self, client: Client) -> None:
        """Tell the router how to deliver answers to a client."""
        deliver = client.ledger.deliver
        is_late = self._delay.seconds > 0 and not client.is_spared
        self._router.routes[client.connection.uuid] = partial(self._delay.deliver, deliver) if is_late else deliver

    def _deliver_event(self, message: Message) -> None:
        topic = message.topic or ""
        # Our own events carry the real user id, even if that belongs to a guest.
        is_ours = message.rolemask & ROLE_OWNER and message.userid == os.getuid()
        sender = self._router.owner if is_ours else message.userid
        for client in list(self._clients.values()):
            connection = client.connection
            if message.flags & FLAG_PRIVATE and not (connection.rolemask & ROLE_OWNER or connection.userid == sender):
                continue
            if any(topic.startswith(prefix) for prefix in client.subscriptions):
                if message.flags & FLAG_PRIVATE and connection.rolemask & ~message.rolemask & ROLE_WATCHED:
                    from pytest_flux.embedded.broker.core.owner_rights import report

                    report(f"receiving the instance's private events, such as {topic.partition('.')[0]}")
                connection.send(message)

    def _forget(self, connection: Connection) -> None:
        client = self._clients.pop(connection.uuid, None)
        if client is None:
            return
        router = self._router
        router.routes.pop(connection.uuid, None)
        client.ledger.close()
        for name in client.services:
            del router.services[name]
        self._disconnect(client)
        self.on_disconnect()

    def _disconnect(self, client: Client) -> None:
        """Send a disconnect request to each service that the client has used: some hundreds in each round."""
        connection = client.connection
        for _ in range(min(len(client.contacted), _AT_ONCE)):
            prefix, nodeid, upstream = client.contacted.pop()
            self._router.request(
                Message(
                    REQUEST,
                    f"{prefix}.disconnect" if prefix else "disconnect",
                    flags=FLAG_NORESPONSE | upstream,
                    userid=connection.userid,
                    rolemask=connection.rolemask,
                    aux1=nodeid,
                    routes=[connection.uuid],
                )
            )
        if client.contacted:
            self._reactor.call_soon(lambda: self._disconnect(client))


def _check_owner(request: Request) -> None:
    if not request.is_owner:
        raise FluxError(errno.EPERM)
