"""Messages (RFC 3, "Common Message Format"): one message to bytes and back, alone or in a stream.

As in flux-core, two things differ from the RFC's text: topics and route identifiers have no trailing NUL on the wire
(only string payloads do), and the most recently pushed route comes first.

On a stream, each message has a header with a magic number and a length (RFC 3, "Message Framing and Security"). In
the RFC, the magic number is FF EE 00 12, and the length includes the header. But flux-core writes the magic number in
the byte order of the host, and its length does not include the header. This module does the same as flux-core. Both
ends of a stream are on one host, so they have the same byte order.
"""

from __future__ import annotations

import os
import struct

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import compact, decode_json
from pytest_flux.protocol.limits import MAX_PARTS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

REQUEST = 1
RESPONSE = 2
EVENT = 4
CONTROL = 8

FLAG_TOPIC = 0x01
FLAG_PAYLOAD = 0x02
FLAG_NORESPONSE = 0x04
FLAG_ROUTE = 0x08
FLAG_UPSTREAM = 0x10
FLAG_PRIVATE = 0x20
FLAG_STREAMING = 0x40
FLAG_USER1 = 0x80
# A request of pytest-flux itself: see client/own_requests.py. flux-core ignores this flag in requests.
FLAG_OWN = FLAG_USER1

USERID_UNKNOWN = 0xFFFFFFFF
NODEID_ANY = 0xFFFFFFFF
MATCHTAG_NONE = 0

ROLE_NONE = 0
ROLE_OWNER = 1
ROLE_USER = 2
ROLE_LOCAL = 4
ROLE_ADMIN = 8
# Not in flux-core: the sender is the owner, but would be a guest on the site that the instance models.
ROLE_WATCHED = 1 << 30

_PROTO = struct.Struct(">BBBBIIII")
_MAGIC = 0x8E
_VERSION = 1
_TYPES = frozenset((REQUEST, RESPONSE, EVENT, CONTROL))
_STORED_FLAGS = FLAG_NORESPONSE | FLAG_UPSTREAM | FLAG_PRIVATE | FLAG_STREAMING | FLAG_USER1
_LONG_PART = 255
_LARGE = 1 << 16
_SHORT_SIZES = dict(enumerate(struct.unpack(f"{_LONG_PART}c", bytes(range(_LONG_PART)))))
_PROTO_SIZE = _SHORT_SIZES[_PROTO.size]


def encode_text(text: str | None) -> bytes | None:
    """The payload of an error response. Lone surrogates, which may come from a quoted request, are replaced."""
    return text.encode("utf-8", "replace") + b"\0" if text else None


def encode_json(value: dict[str, Any]) -> bytes:
    """A JSON object as payload (RFC 3, "Payload Conventions"): compact JSON, and a NUL as part of the payload."""
    return compact(value).encode("utf-8", "surrogatepass") + b"\0"


class Message:
    """One message (RFC 3, "Optional Message Parts" and "Required Message Parts").

    ``routes`` is None if the message has no route part; otherwise it has the identifiers of the hops, the original
    sender first, so that ``routes.append`` pushes and ``routes.pop`` pops. ``aux1`` and ``aux2`` are two
    integers whose meaning depends on the type of the message. Properties such as ``errnum`` name these meanings.

    Attributes that are not described here are internal.
    """

    __slots__ = ("aux1", "aux2", "flags", "payload", "rolemask", "routes", "topic", "type", "userid")

    def __init__(
        self,
        type: int,
        topic: str | None = None,
        payload: bytes | None = None,
        *,
        flags: int = 0,
        userid: int = USERID_UNKNOWN,
        rolemask: int = ROLE_NONE,
        aux1: int = 0,
        aux2: int = 0,
        routes: list[str] | None = None,
    ) -> None:
        self.type = type
        self.topic = topic
        self.payload = payload
        self.flags = flags & _STORED_FLAGS
        self.userid = userid
        self.rolemask = rolemask
        self.aux1 = aux1
        self.aux2 = aux2
        self.routes = routes

    @property
    def nodeid(self) -> int:
        """Target rank of a request, or NODEID_ANY."""
        return self.aux1

    @property
    def errnum(self) -> int:
        """Linux errno of a response; 0 is success."""
        return self.aux1

    @property
    def sequence(self) -> int:
        """Sequence number of an event. Rank 0 assigns it."""
        return self.aux1

    @property
    def matchtag(self) -> int:
        """Matches a response to its request (RFC 6, "Matchtag Field"); MATCHTAG_NONE if no response is wanted."""
        return self.aux2

    @property
    def is_streaming(self) -> bool:
        """Whether the request asks for several responses (RFC 6, "Streaming Responses"). Responses copy the flag."""
        return bool(self.flags & FLAG_STREAMING)

    @property
    def wants_response(self) -> bool:
        """Whether the sender of a request expects a response."""
        return not self.flags & FLAG_NORESPONSE

    def json(self, *, bounded: bool = False) -> dict[str, Any]:
        """The payload as JSON object. Raises ProtocolError if there is no payload, or it is not an object.

        ``bounded`` refuses JSON that needs more than MAX_JSON bytes once it is decoded. Use it for payloads from
        clients.
        """
        if not self.payload:
            raise ProtocolError("message has no JSON payload", self.topic or "")
        try:
            value = decode_json(_text(self.payload), bounded=bounded)
        except (ValueError, RecursionError) as error:
            raise ProtocolError(f"payload is not JSON ({error})", self.topic or "") from None
        if not isinstance(value, dict):
            raise ProtocolError("payload is not a JSON object", self.topic or "")
        return value

    def text(self) -> str | None:
        """The text of an error response, if it has one (RFC 6, "Response Messages")."""
        return (self.payload or b"").rstrip(b"\0").decode("utf-8", "replace") or None

    def copy(self) -> Message:
        """A copy with its own list of routes, so that one hop can change the routes without changing the original."""
        return Message(
            self.type,
            self.topic,
            self.payload,
            flags=self.flags,
            userid=self.userid,
            rolemask=self.rolemask,
            aux1=self.aux1,
            aux2=self.aux2,
            routes=None if self.routes is None else list(self.routes),
        )

    def response(self, payload: bytes | None = None, errnum: int = 0) -> Message:
        """A response to this request: same topic, matchtag, flags and routes (RFC 6). The request is not changed."""
        return Message(
            RESPONSE,
            self.topic,
            payload,
            flags=self.flags,
            userid=self.userid,
            rolemask=self.rolemask,
            aux1=errnum,
            aux2=self.aux2,
            routes=[] if self.routes is None else list(self.routes),
        )

    def encode(self) -> bytes:
        """The message as bytes: its parts with their sizes, the proto part last.

        On a stream, a message also needs a header: see :func:`encode_frame`.
        """
        return b"".join(self.pieces())

    def pieces(self) -> list[bytes]:
        """The bytes of :meth:`encode` in several pieces, so that a large payload is not copied."""
        # Every message passes here, so this avoids a second loop over the parts, and function calls.
        flags = self.flags
        out: list[bytes] = []
        if self.routes is not None:
            flags |= FLAG_ROUTE
            for route in self.routes[::-1]:
                part = route.encode()
                out += _SHORT_SIZES.get(len(part)) or _long_size(part), part
            out.append(b"\0")
        if self.topic is not None:
            flags |= FLAG_TOPIC
            part = self.topic.encode("utf-8", "surrogatepass")
            out += _SHORT_SIZES.get(len(part)) or _long_size(part), part
        if self.payload is not None:
            flags |= FLAG_PAYLOAD
            out += _SHORT_SIZES.get(len(self.payload)) or _long_size(self.payload), self.payload
        proto = _PROTO.pack(_MAGIC, _VERSION, self.type, flags, self.userid, self.rolemask, self.aux1, self.aux2)
        out += _PROTO_SIZE, proto
        return out

    def __repr__(self) -> str:
        kind = {REQUEST: "request", RESPONSE: "response", EVENT: "event", CONTROL: "control"}[self.type]
        return f"<{kind} {self.topic} aux=({self.aux1}, {self.aux2}) routes={self.routes} payload={self.payload!r}>"


def _long_size(part: bytes) -> bytes:
    return b"\xff" + len(part).to_bytes(4, "big")


def _text(payload: bytes) -> bytes | memoryview:
    """A payload without its trailing NULs. Large payloads are not copied."""
    if len(payload) < _LARGE:
        return payload.rstrip(b"\0")
    end = len(payload)
    while end and not payload[end - 1]:
        end -= 1
    return memoryview(payload)[:end]


def _split(data: bytes | memoryview) -> list[bytes]:
    parts: list[bytes] = []
    position, end, room = 0, len(data), MAX_PARTS
    while position < end:
        size = data[position]
        start = position + 1
        if size == _LONG_PART:
            if start + 4 > end:
                raise ProtocolError("message part size is cut short", f"byte {start}")
            size = int.from_bytes(data[start : start + 4], "big")
            start += 4
        position = start + size
        if position > end:
            raise ProtocolError(f"message part of {size} bytes runs past the end", f"byte {start}")
        if not room:
            raise ProtocolError(f"message of more than {MAX_PARTS} parts")
        room -= 1
        parts.append(data[start:position] if type(data) is bytes else bytes(data[start:position]))
    return parts


def decode_message(data: bytes | memoryview) -> Message:
    """One whole encoded message. Raises ProtocolError if it breaks RFC 3 (errno EPROTO in Flux's terms)."""
    parts = _split(data)
    if not parts or len(parts[-1]) != _PROTO.size:
        raise ProtocolError("message does not end in a proto part of 20 bytes")
    magic, version, kind, flags, userid, rolemask, aux1, aux2 = _PROTO.unpack(parts.pop())
    if magic != _MAGIC or version != _VERSION:
        raise ProtocolError(f"magic {magic:#x} version {version} is not a Flux message")
    if kind not in _TYPES:
        raise ProtocolError(f"unknown message type {kind}")
    if flags & FLAG_NORESPONSE and flags & FLAG_STREAMING:
        raise ProtocolError("message has both streaming and noresponse flags")
    try:
        index, routes = _take_routes(parts) if flags & FLAG_ROUTE else (0, None)
        topic = payload = None
        if flags & FLAG_TOPIC:
            topic, index = parts[index].decode(), index + 1
        if flags & FLAG_PAYLOAD:
            payload = parts[index]
    except IndexError:
        raise ProtocolError("message lacks a part required by its flags") from None
    except UnicodeDecodeError:
        raise ProtocolError("topic or route is not UTF-8") from None
    return Message(
        kind,
        topic,
        payload,
        flags=flags,
        userid=userid,
        rolemask=rolemask,
        aux1=aux1,
        aux2=aux2,
        routes=routes,
    )


def _take_routes(parts: list[bytes]) -> tuple[int, list[str]]:
    routes: list[str] = []
    for part in parts:
        if not part:
            return len(routes) + 1, routes[::-1]
        routes.append(part.decode())
    raise ProtocolError("message has routes without delimiter")


MAX_MESSAGE = 256 * 1024 * 1024
"""The longest message that a decoder accepts, in bytes. flux-core has no limit; here a hostile length is refused."""

MAX_PAYLOAD = MAX_MESSAGE - (1 << 20)
"""The longest payload that brokers pass on. It leaves room for the topic, and for the routes, which grow at each hop.
"""

_FRAME_MAGIC = struct.pack("=I", 0xFFEE0012)
_FRAME_HEADER = 8
_HEADER = struct.Struct(">4sI")


def encode_frame(message: Message) -> bytes:
    """The message with its stream header."""
    pieces = message.pieces()
    if message.payload is None or len(message.payload) < _LARGE:
        # Copying a small message twice is faster than adding up the sizes of its pieces.
        body = b"".join(pieces)
        return _HEADER.pack(_FRAME_MAGIC, len(body)) + body
    return b"".join([_HEADER.pack(_FRAME_MAGIC, sum(map(len, pieces))), *pieces])


class FrameDecoder:
    """Decodes messages from a stream that arrives in pieces of any size. Unusable after a ProtocolError."""

    __slots__ = ("_buffer", "_limit")

    def __init__(self, limit: int = MAX_MESSAGE) -> None:
        self._buffer = bytearray()
        self._limit = limit

    @property
    def pending(self) -> int:
        """How many bytes of an incomplete message have arrived."""
        return len(self._buffer)

    def feed(self, data: bytes) -> list[Message]:
        """The messages that ``data`` completes. Raises ProtocolError if one is malformed or too long."""
        buffer = self._buffer
        buffer += data
        messages: list[Message] = []
        start, end = 0, len(buffer)
        while end - start >= _FRAME_HEADER:
            magic, size = _HEADER.unpack_from(buffer, start)
            if magic != _FRAME_MAGIC:
                raise ProtocolError("stream magic is wrong", magic.hex())
            if size > self._limit:
                raise ProtocolError(f"message of {size} bytes is over the limit of {self._limit}")
            if end - start < _FRAME_HEADER + size:
                break
            body = start + _FRAME_HEADER
            if size < _LARGE:
                messages.append(decode_message(bytes(buffer[body : body + size])))
            else:
                # A memoryview lets each part of a large message be copied only once.
                with memoryview(buffer) as view, view[body : body + size] as large:
                    messages.append(decode_message(large))
            start += _FRAME_HEADER + size
        if start:
            del buffer[:start]
        if len(buffer) >= 4 and not _FRAME_MAGIC.startswith(bytes(buffer[:4])):
            raise ProtocolError("stream magic is wrong", bytes(buffer[:4]).hex())
        return messages


# UUIDs identify brokers and connections in the routes of messages (RFC 3).


def random_uuid() -> str:
    """A random UUID (RFC 9562 section 5.4, version 4).

    The standard library's uuid module is not used: importing it takes longer than accepting a connection, and costs
    each broker memory.
    """
    digits = f"{int.from_bytes(os.urandom(16), 'big') & ~(0xF << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62:032x}"
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))
