"""The connection to a broker, which sends and receives messages. A handle and its clones share it."""

from __future__ import annotations

import errno
from collections import deque
from contextlib import suppress

from pytest_flux.client import waiting
from pytest_flux.client.connection import connect
from pytest_flux.client.waiting import followed_time
from pytest_flux.embedded.bindings.turns import Turns
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.message import (
    RESPONSE,
    ROLE_LOCAL,
    ROLE_NONE,
    ROLE_OWNER,
    USERID_UNKNOWN,
    FrameDecoder,
    Message,
    encode_frame,
)
from pytest_flux.system.optional_features import epoll
from pytest_flux.system.sockets import LONGEST_POLL, socket
from pytest_flux.system.unpatched import os, select, time

_CHUNK = 1 << 16

_FEW = 50
"""Unwanted responses are searched for only if more than this number of messages wait."""

last_uses: dict[str, tuple[float, float]] = {}
"""For each URI, when its last message was sent, and when the connection that sent it was opened."""


class _Connection(socket):
    """A socket that closes itself without a ResourceWarning, because programs need not close their handles."""

    def __del__(self) -> None:
        self.close()


class Wire:
    """The connection to a broker, shared by a handle and its clones, and the messages that came over it.

    ``error`` is the errno that ended the connection. Messages that arrived before the error can still be received.
    ``matchtags`` contains the matchtags that are in use. ``reactor_thread`` is the thread of the reactor that
    dispatches the messages, or 0.
    """

    def __init__(self, uri: str) -> None:
        self._init_state()
        self.uri, self._opened = uri, time.time()
        self._decoder = FrameDecoder()
        self._userid = int(os.environ.get("FLUX_HANDLE_USERID", USERID_UNKNOWN))
        self._rolemask = int(os.environ.get("FLUX_HANDLE_ROLEMASK", str(ROLE_NONE)), 0)
        scheme, _, place = uri.partition("://")
        # fd://N is one end of a socket pair, which a broker hands to its module processes.
        self._socket = _Connection(fileno=int(place) if scheme == "fd" else connect(uri).detach())
        try:
            # The broker greets with one byte, 0 or an errno (RFC 12).
            greeting = self._socket.recv(1)
            if not greeting or greeting[0]:
                errnum = greeting[0] if greeting else errno.ECONNRESET
                raise OSError(errnum, os.strerror(errnum))
        except BaseException:
            self._socket.close()
            raise
        self._socket.setblocking(False)
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)

    def _init_state(self) -> None:
        """Set the attributes that do not depend on a socket."""
        self.messages: deque[Message] = deque()
        self.error = 0
        self._forgotten: dict[int, bool] = {}
        self._crowd = _FEW
        self._bell: tuple[select.epoll, int] | None = None
        self.last_matchtag = 0
        self.matchtags: set[int] = set()
        self.turns = Turns()
        self.reactor_thread = 0

    def fileno(self) -> int:
        """The descriptor of the connection."""
        return self._socket.fileno()

    def pollfd(self) -> int:
        """A descriptor for other event loops. It is readable when a message arrives, and after :meth:`remind`.

        Without epoll (macOS) there are no reminders.
        """
        if epoll is None:
            return self.fileno()
        if self._bell is None:
            bell, reminder = epoll(), os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
            for descriptor in (self.fileno(), reminder):
                if descriptor >= 0:
                    bell.register(descriptor, select.EPOLLIN)
            self._bell = bell, reminder
            self.remind()
        return self._bell[0].fileno()

    def remind(self) -> None:
        """Make the descriptor of :meth:`pollfd` readable if received messages are still in the queue.

        The socket alone does not show this, because the messages have already been read from it.
        """
        if self._bell is not None and self.messages:
            os.eventfd_write(self._bell[1], 1)

    def acknowledge(self) -> None:
        """Reset the reminder of :meth:`remind`, because the program now looks at the queue."""
        if self._bell is not None:
            with suppress(BlockingIOError):
                os.eventfd_read(self._bell[1])

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()
        self._close_bell()

    def _close_bell(self) -> None:
        if self._bell is not None:
            self._bell[0].close()
            os.close(self._bell[1])
            self._bell = None

    def matchtag(self) -> int:
        """A matchtag that no other request of this connection has: a counter of 32 bits."""
        matchtag = self.last_matchtag = self.last_matchtag % 0xFFFFFFFF + 1
        self.matchtags.add(matchtag)
        return matchtag

    def forget(self, matchtag: int, *, streaming: bool) -> None:
        """Mark the responses to a request as unwanted, because nobody waits for them any more."""
        self._forgotten[matchtag] = streaming

    def is_forgotten(self, message: Message) -> bool:
        """Whether a message is an unwanted response. To be called only once for each message."""
        if message.type != RESPONSE or message.routes or message.matchtag not in self._forgotten:
            return False
        if message.errnum or not self._forgotten[message.matchtag]:
            del self._forgotten[message.matchtag]
        return True

    def sweep(self) -> None:
        """Drop unwanted responses, if the queue is long.

        A program that follows jobs with ``flux.job.event_wait()`` does not read the rest of each event log. If the
        program never runs a reactor, only this method drops the unread responses. If they stayed in the queue, each
        later call would have to search through all of them.
        """
        if not self._forgotten:
            return
        if len(self.messages) > self._crowd:
            kept = [message for message in self.messages if not self.is_forgotten(message)]
            self.messages.clear()
            self.messages.extend(kept)
            self._crowd = 2 * len(kept) + _FEW
        # Search again only when the queue has doubled, because a search is slow and may find nothing to drop.
        self._crowd = min(self._crowd, 2 * len(self.messages) + _FEW)

    def send(self, message: Message) -> int:
        """Send a message; blocks while the broker accepts none. Returns 0, or the errno of the connection.

        An error is returned, not raised. Otherwise, callers could not distinguish it from an OSError that a signal
        handler of the program raises.
        """
        if self._userid != USERID_UNKNOWN or self._rolemask != ROLE_NONE:
            message = message.copy()
            message.userid, message.rolemask = self._userid, self._rolemask
        data = encode_frame(message)
        last_uses[self.uri] = time.time(), self._opened
        waiting.before_request(message.topic or "")
        while data:
            try:
                sent = self._socket.send(data)
            except BlockingIOError:
                sent = 0
            except OSError as error:
                return error.errno or errno.EPIPE
            data = data[sent:]
            if not sent:
                self._wait_until_writable()
        return 0

    def _wait_until_writable(self) -> None:
        poll = select.poll()
        poll.register(self._socket, select.POLLIN | select.POLLOUT)
        if any(flags & select.POLLIN for _, flags in poll.poll()):
            self.read()

    def wait(self, timeout: float | None = None) -> None:
        """Wait for a message for at most ``timeout`` seconds; very long timeouts are shortened."""
        if self.error:
            return
        wait = None if timeout is None else min(LONGEST_POLL, timeout) * 1000 + 1
        if waiting.wait_for_input(self._poll, wait, (self.fileno(),)):
            self.read()

    def read(self) -> None:
        """Read the messages that have arrived; an error is stored in ``error``."""
        try:
            data = self._socket.recv(_CHUNK)
        except BlockingIOError:
            return
        except OSError as error:
            self.error = error.errno or errno.ECONNRESET
            return
        if not data:
            self.error = errno.ECONNRESET
            return
        try:
            self.messages.extend(self._decoder.feed(data))
        except ProtocolError:
            self.error = errno.EPROTO


class LoopWire(Wire):
    """The connector ``loop``: every sent message is received by the sender."""

    def __init__(self) -> None:
        self._init_state()
        self.uri = "loop://"

    def fileno(self) -> int:
        """Return -1, because there is no socket."""
        return -1

    def close(self) -> None:
        """Close the descriptor of :meth:`pollfd`. There is no socket to close."""
        self._close_bell()

    def send(self, message: Message) -> int:
        """Put a message into the queue of received ones, as if the owner of the instance had sent it."""
        sent = message.copy()
        if sent.userid == USERID_UNKNOWN:
            sent.userid = os.getuid()
        if sent.rolemask == ROLE_NONE:
            sent.rolemask = ROLE_OWNER | ROLE_LOCAL
        self.messages.append(sent)
        self.remind()
        return 0

    def wait(self, timeout: float | None = None) -> None:
        """Sleep until the timeout is over, because no message can arrive. Without a timeout, fail with EDEADLK."""
        if timeout is None:
            self.error = self.error or errno.EDEADLK
        else:
            followed_time().sleep(timeout)
