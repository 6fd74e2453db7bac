"""Errors of compressed archives, whatever their compression is."""

from pytest_flux.protocol.errors import ProtocolError


class TrailingData(ProtocolError):
    """Something else follows the last compressed stream, which was whole."""
