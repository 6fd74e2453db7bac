"""The errors that decoders and services raise."""

from __future__ import annotations

import os

from pytest_flux.protocol.base_error import PytestFluxError


class ProtocolError(ValueError, PytestFluxError):
    """Malformed input. ``what`` describes the problem, and ``where`` identifies the input or position."""

    def __init__(self, what: str, where: str = "") -> None:
        super().__init__(f"{what}: {where}" if where else what)
        self.what = what
        self.where = where


class FluxError(OSError, PytestFluxError):
    """An error response (RFC 6, "Response Messages"): a Linux errno, and the response's text, if it has one.

    Internal: services raise FluxError to answer a request with an error.
    """

    __module__ = "pytest_flux"

    def __init__(self, errnum: int, text: str | None = None) -> None:
        super().__init__(errnum, text or os.strerror(errnum))
        self.errnum = errnum
        self.text = text
