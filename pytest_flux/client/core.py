"""The client's half of the local connector's protocol (RFC 3, RFC 6), without a socket.

Received bytes go into :meth:`ClientCore.feed`, bytes to send come out of :attr:`ClientCore.output`. This module never
waits for the socket. Its users wait: :mod:`pytest_flux.client.handle` blocks, :mod:`pytest_flux.client.aio` awaits.
"""

from __future__ import annotations

import errno
from collections import deque

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import (
    EVENT,
    FLAG_NORESPONSE,
    FLAG_OWN,
    FLAG_PRIVATE,
    FLAG_STREAMING,
    FLAG_UPSTREAM,
    MATCHTAG_NONE,
    NODEID_ANY,
    REQUEST,
    RESPONSE,
    ROLE_NONE,
    USERID_UNKNOWN,
    FrameDecoder,
    Message,
    encode_frame,
)
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.unpatched import os

NODEID_UPSTREAM = 0xFFFFFFFE
"""The parent of the broker that the client is connected to. In messages it is a flag, not a rank."""

_LAST_MATCHTAG = 0x7FFFFFFF
"""The largest matchtag: 31 bits, because requests that end a stream contain it as a signed number of 32 bits."""


class Call:
    """One request, and the responses that nobody has read yet.

    The last response sets ``finished``. The last response of a stream is an error, normally ENODATA (RFC 6,
    "Streaming Responses"). Other requests have only one response.
    """

    __slots__ = ("abandoned", "finished", "matchtag", "nodeid", "responses", "streaming", "topic")

    def __init__(self, topic: str, nodeid: int = NODEID_ANY, *, streaming: bool = False) -> None:
        self.topic = topic
        self.nodeid = nodeid
        self.streaming = streaming
        self.matchtag = MATCHTAG_NONE
        self.responses: deque[Message] = deque()
        self.finished = False
        self.abandoned = False


class ClientCore:
    """The state of one connection.

    ``ready`` says whether the broker has accepted us; before that, nothing may be sent. ``output`` has the bytes to
    send; the caller removes those that it has sent. ``events`` and ``requests`` are queues of received events, and of
    requests for our services. Responses are added to their calls.
    """

    def __init__(self, *, userid: int = USERID_UNKNOWN, rolemask: int = ROLE_NONE) -> None:
        self.ready = False
        self.output = bytearray()
        self.events: deque[Message] = deque()
        self.requests: deque[Message] = deque()
        self.userid = userid
        self.rolemask = rolemask
        self._decoder = FrameDecoder()
        self._calls: dict[int, Call] = {}
        self._matchtag = MATCHTAG_NONE

    def feed(self, data: bytes) -> list[Call]:
        """Process received bytes. Return the calls that got a response, once for each response.

        Raises OSError with the broker's errno if it refuses us (its greeting is one byte, 0 or the errno), and
        ProtocolError if the bytes are not messages of RFC 3. After either error, the connection is unusable.
        """
        if not self.ready and data:
            if data[0]:
                raise OSError(data[0], os.strerror(data[0]))
            self.ready = True
            data = data[1:]
        answered: list[Call] = []
        for message in self._decoder.feed(data):
            if message.type == RESPONSE:
                call = self._match(message)
                if call is not None:
                    answered.append(call)
            elif message.type == EVENT:
                self.events.append(message)
            elif message.type == REQUEST:
                self.requests.append(message)
        return answered

    def begin(self, call: Call, payload: bytes | None, own_rank: int = 0) -> None:
        """Send the request of ``call``, and match its responses to it.

        ``own_rank`` is the rank of our broker. It is needed for requests to NODEID_UPSTREAM. Raises FluxError if the
        call's nodeid cannot be a rank.
        """
        if not 0 <= call.nodeid <= NODEID_ANY:
            raise FluxError(errno.EINVAL, f"{call.nodeid} is not a valid broker rank")
        call.matchtag = self._next_matchtag()
        self._calls[call.matchtag] = call
        flags = FLAG_STREAMING if call.streaming else 0
        if acting_for.plugin:
            flags |= FLAG_OWN
        self._send_request(call.topic, payload, call.nodeid, flags, call.matchtag, own_rank)

    def post(
        self,
        topic: str,
        payload: bytes | None,
        nodeid: int = NODEID_ANY,
        own_rank: int = 0,
        flags: int = FLAG_NORESPONSE,
    ) -> None:
        """Send a request that needs no response."""
        self._send_request(topic, payload, nodeid, flags, MATCHTAG_NONE, own_rank)

    def abandon(self, call: Call) -> None:
        """Drop all responses of ``call``: those that have arrived, and those that are still to come."""
        call.abandoned = True
        call.responses.clear()

    def publish(self, topic: str, payload: bytes | None, *, private: bool = False) -> None:
        """Send an event. Rank 0 gives it a sequence number, which is not returned."""
        self.send(Message(EVENT, topic, payload, flags=FLAG_PRIVATE if private else 0, routes=[]))

    def respond(self, request: Message, payload: bytes | None = None, errnum: int = 0) -> None:
        """Answer a request to one of our services, unless its sender expects no response."""
        if not request.wants_response:
            return
        response = request.response(payload, errnum)
        # Clear the requester's credentials. The broker fills in those of our connection.
        response.userid, response.rolemask = USERID_UNKNOWN, ROLE_NONE
        self.send(response)

    def send(self, message: Message) -> None:
        """Send a message. Missing credentials are replaced by those that were passed to the constructor."""
        if message.userid == USERID_UNKNOWN:
            message.userid = self.userid
        if message.rolemask == ROLE_NONE:
            message.rolemask = self.rolemask
        self.output += encode_frame(message)

    def _send_request(
        self, topic: str, payload: bytes | None, nodeid: int, flags: int, matchtag: int, own_rank: int
    ) -> None:
        if nodeid == NODEID_UPSTREAM:
            nodeid = own_rank
            flags |= FLAG_UPSTREAM
        self.send(Message(REQUEST, topic, payload, flags=flags, aux1=nodeid, aux2=matchtag, routes=[]))

    def _next_matchtag(self) -> int:
        # Do not reuse the matchtag of a finished call before all other matchtags have been used. A service may answer
        # a request twice, as job-manager.history.get does in older releases. The second answer must not match
        # another request.
        while True:
            self._matchtag = self._matchtag % _LAST_MATCHTAG + 1
            if self._matchtag not in self._calls:
                return self._matchtag

    def _match(self, message: Message) -> Call | None:
        call = self._calls.get(message.matchtag)
        if call is None:
            return None
        if not call.streaming or message.errnum:
            call.finished = True
            del self._calls[call.matchtag]
        if call.abandoned:
            return None
        call.responses.append(message)
        return call
