"""Errors of compressed archives, whatever their compression is."""

from pytest_flux.protocol.errors import ProtocolError


class TrailingData(ProtocolError):
    """Something else follows the last compressed stream, which was whole."""


class CorruptData(ProtocolError):
    """A decompressor has failed. It notices damage late, often only by a checksum, so earlier output may be wrong."""

    def __init__(self, reason: object) -> None:
        super().__init__(f"the compressed archive is damaged ({reason}), so any of its values may have been altered")
