"""Carry the report of a leniency from a broker to the outermost instance, which prints and records it."""

from __future__ import annotations

import errno
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.core.findings import is_fixture, record
from pytest_flux.embedded.pedantic.reporter import ask
from pytest_flux.environment import login_node
from pytest_flux.findings import Finding
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.service import Request

_LONGEST = 500


def answer_report(request: Request) -> None:
    """Handle a request for ``pedantic.reporter.TOPIC``."""
    from pytest_flux.findings.codes import CODES

    text, code = request.field("text", str), request.field("code", str, "not-portable")
    if code not in CODES:
        raise FluxError(errno.EPROTO, f"unknown code {code!r}")
    if request.field("forwarded", bool, False) and pedantic.report is not None:
        pedantic.report(text, code)
    elif pedantic.is_enabled() or (text and not pedantic.allows(text, code)):
        raise FluxError(errno.EINVAL)


class Reporter:
    """Reports the leniencies of one broker. Reports wait for :meth:`begin`, when the broker knows its parent."""

    def __init__(self, attributes: Attributes) -> None:
        self._attributes = attributes
        self._outer_uri = login_node.instance_uri(os.environ)
        self._early: list[tuple[str, str]] | None = []
        self._seen: set[str] = set()

    def begin(self, rank: int) -> None:
        """Send the reports about the configuration. All ranks read the same one, so only rank 0 reports them."""
        early, self._early = self._early or [], None
        if rank == 0:
            for text, code in early:
                self.report(text, code)

    def report(self, text: str, code: str = "not-portable") -> None:
        """Send a report to the outer instance, or print and record it."""
        if self._early is not None:
            self._early.append((text, code))
            return
        text = " ".join(text[:_LONGEST].splitlines())
        if text in self._seen:
            return
        # A fixture may serve several tests, each of which needs its own report.
        if not is_fixture(self._attributes):
            self._seen.add(text)
            if ask(self._outer_uri, text, is_forwarded=True, code=code):
                return
        record(self._attributes, Finding(code, text))
        # A closed stderr must not fail the operation that is being reported.
        with suppress(OSError):
            os.write(2, f"{pedantic.PREFIX}{text}\n".encode(errors="backslashreplace"))
