"""Blobrefs (RFC 10, "Address"): a blob is named after the hash of its bytes, `sha1-<hex>` or `sha256-<hex>`."""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.protocol.errors import FluxError, ProtocolError

DIGEST_SIZES = {"sha1": 20, "sha256": 32}
"""Hash functions that name blobs, and the bytes of their digests."""

MAX_STRING_SIZE = 72
"""Size of flux-core's buffer for a blobref. A KVS value whose base64 text is longer becomes a blob."""

_HEX = frozenset("0123456789abcdef")


class DamagedBlob(FluxError):
    """A stored blob is malformed, or does not match its hash. ``errnum`` is flux-core's for that damage."""


def hasher(name: str) -> Callable[[bytes], bytes]:
    """Return the function that computes a blob's digest. Raises ProtocolError for a hash unknown to Flux."""
    import hashlib

    if name not in DIGEST_SIZES:
        raise ProtocolError("unknown hash function", name)
    function = getattr(hashlib, name)
    return lambda data: bytes(function(data, usedforsecurity=False).digest())


def encode_blobref(name: str, digest: bytes) -> str:
    """The text of a blobref."""
    return f"{name}-{digest.hex()}"


def blobref_of(name: str, data: bytes) -> str:
    """The blobref of a blob."""
    return encode_blobref(name, hasher(name)(data))


def decode_blobref(text: object) -> bytes:
    """The digest in a blobref. Raises ProtocolError if it is not a blobref."""
    if not isinstance(text, str):
        raise ProtocolError("blobref must be a string", repr(text)[:80])
    name, _, digits = text.partition("-")
    if len(digits) != 2 * DIGEST_SIZES.get(name, -1) or not _HEX.issuperset(digits):
        raise ProtocolError("not a blobref", text[:80])
    return bytes.fromhex(digits)
