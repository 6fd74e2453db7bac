"""Output and input of tasks as JSON.

A piece of a standard stream is an object of RFC 24, "Data Event", and RFC 42, "I/O Object"; a piece of the input or
output of a job's terminal is a message of flux-core's libterminus.
"""

from __future__ import annotations

import base64
from collections import namedtuple

from pytest_flux.protocol.errors import ProtocolError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class StreamData(namedtuple("StreamData", "stream rank data eof")):
    """Bytes of one stream. ``eof`` says that the stream ends after them. ``rank`` is an idset, or "all"."""

    __slots__ = ()
    stream: str
    rank: str
    data: bytes
    eof: bool


def encode_io(stream: str, rank: str, data: bytes = b"", *, eof: bool = False) -> dict[str, Any]:
    """The JSON object for a piece of a stream. Bytes that are not UTF-8 are encoded in base64."""
    value: dict[str, Any] = {"stream": stream, "rank": rank}
    if data:
        try:
            value["data"] = data.decode()
        except UnicodeDecodeError:
            value["encoding"] = "base64"
            value["data"] = _encode_base64(data)
    if eof:
        value["eof"] = True
    return value


def decode_io(value: object) -> StreamData:
    """The stream data in an object. Raises ProtocolError if it breaks RFC 24."""
    if not isinstance(value, dict):
        raise ProtocolError("io is not an object")
    stream, rank, text, eof = value.get("stream"), value.get("rank"), value.get("data"), value.get("eof")
    if not isinstance(stream, str) or not isinstance(rank, str):
        raise ProtocolError("io lacks 'stream' or 'rank'")
    if not isinstance(text, (str, type(None))) or not isinstance(eof, (bool, type(None))):
        raise ProtocolError("io has 'data' or 'eof' of the wrong type")
    if text is None and not eof:
        raise ProtocolError("io has neither 'data' nor 'eof'")
    encoding = value.get("encoding")
    if encoding not in (None, "base64", "UTF-8"):
        raise ProtocolError("io has an unknown encoding", str(encoding))
    try:
        data = _decode_base64(text or "") if encoding == "base64" else (text or "").encode()
    except ValueError:
        raise ProtocolError("io data does not match its encoding") from None
    return StreamData(stream, rank, data, bool(eof))


def encode_data(data: bytes) -> dict[str, Any]:
    """A message with a terminal's data: as text, or in base64 if the data is not UTF-8 or contains a NUL."""
    try:
        if b"\0" not in data:
            return {"type": "data", "data": data.decode()}
    except UnicodeDecodeError:
        pass
    return {"type": "data", "encoding": "base64", "data": _encode_base64(data)}


def decode_data(message: dict[str, Any]) -> bytes:
    """The bytes in a message of :func:`encode_data`. Raises ProtocolError."""
    data, encoding = message.get("data"), message.get("encoding")
    if not isinstance(data, str) or encoding not in (None, "base64"):
        raise ProtocolError("terminal data is missing", str(encoding))
    try:
        return data.encode() if encoding is None else _decode_base64(data)
    except ValueError:
        raise ProtocolError("terminal data is neither Unicode nor base64") from None


def _encode_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _decode_base64(text: str) -> bytes:
    return base64.b64decode(text, validate=True)
