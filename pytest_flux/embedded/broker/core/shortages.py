"""Tell the test when a broker runs out of descriptors or processes."""

from __future__ import annotations

import os
from contextlib import suppress

from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.findings import record
from pytest_flux.findings.shortage import shortage_of


class Shortages:
    """Keeps one descriptor in reserve, because the report needs one."""

    def __init__(self, attributes: Attributes) -> None:
        self._attributes = attributes
        self._reserve: int | None = None
        self._open()

    def note(self, errnum: int | None) -> None:
        """Report the limit behind an error, if there is one."""
        if finding := shortage_of(errnum, "a broker"):
            self.close()
            record(self._attributes, finding)
            self._open()

    def _open(self) -> None:
        with suppress(OSError):
            self._reserve = os.open(os.devnull, os.O_RDONLY)

    def close(self) -> None:
        """Release the descriptor."""
        if self._reserve is not None:
            os.close(self._reserve)
            self._reserve = None
