"""The server side of Flux's local connector: a listening UNIX socket that speaks RFC 3 frames.

The launcher uses it for its `start` service, and the embedded broker for its local socket.
"""

from __future__ import annotations

import errno
import resource
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from operator import itemgetter

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import UNFINISHED_OF_CLIENTS, UNREAD_IN_MEMORY, UNREAD_OF_CLIENTS
from pytest_flux.protocol.message import (
    ROLE_LOCAL,
    ROLE_NONE,
    ROLE_OWNER,
    USERID_UNKNOWN,
    FrameDecoder,
    Message,
    encode_frame,
    random_uuid,
)
from pytest_flux.reactor.listener import listen
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.stream import MAX_UNSENT, Stream
from pytest_flux.system.sockets import accept, peer_credentials, socket
from pytest_flux.system.unpatched import os

# Stop reading from a peer that leaves more than _HIGH bytes unread. Resume when it leaves less than _LOW.
_HIGH, _LOW = 8 << 20, 1 << 20
# If an unfinished message is longer than this, in bytes, check the total of all unfinished messages.
_MUCH = 1 << 20
# Seconds for which one client is served before the others get their turn.
_TURN = 0.01


def owner_only(uid: int) -> int:
    """The access rule of a single-user instance: the owner's role for our own user, none for all others."""
    return ROLE_OWNER if uid == os.getuid() else ROLE_NONE


class Connection:
    """One client. ``uuid`` identifies it in routes. Its ``userid`` determines its ``rolemask``."""

    __slots__ = (
        "_decoder",
        "_inbox",
        "_is_behind",
        "_is_paused",
        "_server",
        "_stream",
        "pid",
        "rolemask",
        "userid",
        "uuid",
    )

    def __init__(self, server: UsockServer, sock: socket, userid: int, rolemask: int, pid: int) -> None:
        self.uuid = random_uuid()
        self.userid = userid
        self.rolemask = rolemask
        self.pid = pid
        self._server = server
        self._decoder = FrameDecoder()
        self._inbox: deque[Message] = deque()
        self._is_paused = self._is_behind = False
        self._stream = Stream(server.reactor, sock, self._receive, self.close, limit=server.limit, spool=server.spool)

    def send(self, message: Message) -> None:
        """Send a message unchanged."""
        self._stream.write(encode_frame(message))
        if self._stream.unsent > UNREAD_IN_MEMORY:
            self._server.check_unread()

    @property
    def unsent(self) -> int:
        """How many bytes the client has not read yet."""
        return self._stream.unsent

    def when_below(self, size: int, drained: Callable[[], None]) -> None:
        """See Stream."""
        self._stream.when_below(size, drained)

    @property
    def unfinished(self) -> int:
        """Bytes of a received message that is not complete yet."""
        return self._decoder.pending

    def pause(self, paused: bool) -> None:
        """See Stream."""
        self._is_paused = paused
        self._stream.pause(self._is_paused or self._is_behind)

    def close(self) -> None:
        """Disconnect the client."""
        self._stream.close()
        # Free buffers now: this object and its stream refer to each other and live until the next garbage collection.
        self._decoder = FrameDecoder()
        self._inbox.clear()
        self._server.forget(self)

    def cut_off(self) -> None:
        """Disconnect the client, after the current callback for it has returned."""
        self._server.reactor.call_soon(self.close)

    def _receive(self, data: bytes) -> None:
        try:
            messages = self._decoder.feed(data)
        except ProtocolError:
            self.close()
            return
        self._inbox += messages
        self._work()
        if self._decoder.pending > _MUCH:
            self._server.check_unfinished()

    def _work(self) -> None:
        """Handle the messages that have arrived. Pause if the peer does not read its answers, or takes too much time.

        A neighbouring broker always reads, so its next requests can wait until it has read the previous answers. A
        client may write all its requests before it reads any answer, so its requests are handled even if it does not
        read. But if a client has many unread answers, other clients get their turn after each of its requests. They
        also get their turn if the requests of one client take long: a buffer holds hundreds of requests.
        """
        began = self._server.reactor.monotonic()
        while self._inbox and self._stream.is_open and not self._is_behind:
            is_much = self._stream.unsent > _HIGH
            if is_much and self._server.waits:
                self._fall_behind()
                self._stream.when_below(_LOW, self.catch_up)
                return
            message = self._inbox.popleft()
            self._stamp(message)
            self._server.on_message(self, message)
            if self._inbox and (is_much or self._server.reactor.monotonic() - began > _TURN):
                self._fall_behind()
                self._server.queue(self)

    def _fall_behind(self) -> None:
        self._is_behind = True
        self._stream.pause(True)

    def catch_up(self) -> None:
        """Resume after a pause: handle the messages that have arrived meanwhile."""
        self._is_behind = False
        self._stream.pause(self._is_paused)
        self._work()

    def _stamp(self, message: Message) -> None:
        # The owner may send messages in the name of other users, as proxies do. Guests always get their own
        # credentials.
        owner = self.rolemask & ROLE_OWNER
        if not owner or message.userid == USERID_UNKNOWN:
            message.userid = self.userid
        if not owner or message.rolemask == ROLE_NONE:
            message.rolemask = self.rolemask


class UsockServer:
    """Listens on ``path`` as soon as it is created. Calls ``on_disconnect`` once for every accepted client.

    ``on_connect``, if given, is called for each accepted client. ``authorize`` returns the role bits for a user id; a
    client without role bits is refused with EPERM. ``listener`` is a socket that already listens at ``path``.
    ``limit`` and ``spool`` are passed to the stream of each client. With ``waits``, a client's requests wait while it
    has many unread answers. Set ``waits`` only if all clients always read their answers. Raises OSError if the socket
    cannot be bound.
    """

    def __init__(
        self,
        reactor: Reactor,
        path: str,
        on_message: Callable[[Connection, Message], None],
        on_disconnect: Callable[[Connection], None],
        authorize: Callable[[int], int] = owner_only,
        *,
        on_connect: Callable[[Connection], None] | None = None,
        listener: socket | None = None,
        limit: int = MAX_UNSENT,
        spool: str | None = None,
        waits: bool = False,
    ) -> None:
        self.reactor = reactor
        self.waits = waits
        self.limit = limit
        self.spool = spool
        self.path = path
        self.on_message = on_message
        self.on_disconnect = on_disconnect
        self._on_connect = on_connect
        self.connections: dict[str, Connection] = {}
        self._behind: deque[Connection] = deque()
        self._authorize = authorize
        # Whether to refuse the process with this id as if no server were listening.
        self.is_down_for: Callable[[int], bool] = lambda _: False
        self._listener = listen(path) if listener is None else listener
        reactor.on_readable(self._listener.fileno(), self._accept)

    def close(self) -> None:
        """Disconnect every client and remove the socket."""
        for connection in list(self.connections.values()):
            connection.close()
        if self._listener.fileno() >= 0:
            self.reactor.on_readable(self._listener.fileno(), None)
            self._listener.close()
            with suppress(OSError):
                os.unlink(self.path)

    def forget(self, connection: Connection) -> None:
        """Call ``on_disconnect`` for a client that has gone, once."""
        if self.connections.pop(connection.uuid, None) is not None:
            self.on_disconnect(connection)

    def queue(self, connection: Connection) -> None:
        """Queue a paused client. One client of the queue resumes in each round of the reactor."""
        self._behind.append(connection)
        if len(self._behind) == 1:
            self.reactor.call_soon(self._next)

    def _next(self) -> None:
        connection = self._behind.popleft()
        if self._behind:
            self.reactor.call_soon(self._next)
        connection.catch_up()

    def check_unread(self) -> None:
        """If the clients together leave too many bytes unread, disconnect the one that leaves most."""
        if self.waits:
            return
        unread = [(connection.unsent, connection) for connection in self.connections.values()]
        if sum(size for size, _ in unread) > UNREAD_OF_CLIENTS:
            max(unread, key=itemgetter(0))[1].cut_off()

    def check_unfinished(self) -> None:
        """If the unfinished messages together are too long, disconnect the client with the longest one."""
        unfinished = [(connection.unfinished, connection) for connection in self.connections.values()]
        if sum(size for size, _ in unfinished) > UNFINISHED_OF_CLIENTS:
            max(unfinished, key=itemgetter(0))[1].cut_off()

    def _accept(self) -> None:
        try:
            sock = accept(self._listener)
        except BlockingIOError:
            return
        except OSError as error:
            # If descriptors have run out, stop accepting for a moment, and serve the clients that are connected.
            if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                self.reactor.note_errno(error.errno)
                self.reactor.on_readable(self._listener.fileno(), None)
                self.reactor.call_later(0.1, self._resume)
            return
        try:
            userid, pid = peer_credentials(sock)
            rolemask = self._authorize(userid)
            refusal = 0
            if self.is_down_for(pid):
                refusal = errno.ECONNREFUSED
            elif rolemask == ROLE_NONE:
                refusal = errno.EPERM
            elif self._is_crowded(sock):
                refusal = errno.EMFILE
            if refusal:
                self.reactor.note_errno(refusal)
                sock.send(bytes([refusal]))
                sock.close()
                return
            connection = self.admit(sock, userid, rolemask, pid)
        except OSError:
            sock.close()
            return
        if self._on_connect is not None:
            try:
                self._on_connect(connection)
            except BaseException:
                connection.close()
                raise

    def _is_crowded(self, newest: socket) -> bool:
        """Whether clients use three quarters of the descriptors. Jobs, files and neighbours need the last quarter."""
        return not self.waits and newest.fileno() >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] * 3 // 4

    def admit(self, sock: socket, userid: int, rolemask: int, pid: int) -> Connection:
        """Serve the peer of a connected socket as a client. Raises OSError if the peer has gone."""
        sock.send(b"\0")
        connection = Connection(self, sock, userid, rolemask | ROLE_LOCAL, pid)
        self.connections[connection.uuid] = connection
        return connection

    def broken(self) -> None:
        """Continue listening after an error with one client (see pytest_flux.reactor.reactor)."""
        self._resume()

    def _resume(self) -> None:
        if self._listener.fileno() >= 0:
            self.reactor.on_readable(self._listener.fileno(), self._accept)
