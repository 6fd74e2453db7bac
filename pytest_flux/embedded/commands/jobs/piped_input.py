"""The buffering of a job's piped input by `flux job attach`.

Since 0.87, flux-core sends input from a pipe only when it has 128 KiB or the pipe is closed, so a program that waits
for the job's answer to a line hangs. Pedantic mode does the same. Otherwise the input is sent immediately. That is
reported only if the writer may have been waiting: its pipe is open and empty when the job reacts, or a second later.
"""

from __future__ import annotations

import os
import select
import stat

from pytest_flux import pedantic
from pytest_flux.pedantic import site_version
from pytest_flux.pedantic.reporter import ask
from pytest_flux.system.optional_features import has_no_writer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_flux.reactor.reactor import Reactor

BUFFER_SIZE = 1 << 17
_PAUSE = 1.0
_STDIN = 0


def is_buffered() -> bool:
    """Whether the site's release would hold back the data on stdin. Files have no pauses, so they do not count."""
    try:
        mode = os.fstat(_STDIN).st_mode
    except OSError:
        return False
    return (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)) and site_version.buffers_input()


class PipedInput:
    """Passes the data from stdin to ``send``, and ``b""`` at the end. ``uri`` is that of the broker."""

    def __init__(self, reactor: Reactor, uri: str, send: Callable[[bytes], None]) -> None:
        self._reactor = reactor
        self._uri = uri
        self._send = send
        self._holds: bool | None = None
        self._held = bytearray()
        self._is_early = False
        self._has_reported = False

    def feed(self, data: bytes) -> None:
        """Take the next piece of input. At most BUFFER_SIZE bytes may arrive between two calls of ``send``."""
        if self._holds or (data and self._must_hold()):
            self._hold(data)
            return
        was_early = self._is_early
        # A large piece comes from a writer of bulk data, which soon fills flux-core's buffer too.
        self._is_early = 0 < len(data) < select.PIPE_BUF
        if self._is_early and not was_early:
            self._reactor.call_later(_PAUSE, self.report_if_waiting)
        self._send(data)

    def _must_hold(self) -> bool:
        if self._holds is None:
            self._holds = pedantic.is_enabled() or ask(self._uri, "") is False
        return self._holds

    def _hold(self, data: bytes) -> None:
        self._held += data
        if len(self._held) >= BUFFER_SIZE or (self._held and not data):
            self._send(bytes(self._held))
            self._held.clear()
        if not data:
            self._send(b"")

    def has_data_to_send(self, unread: int) -> bool:
        """Whether there is input that would be sent without waiting for the writer. The pipe has ``unread`` bytes."""
        size = len(self._held) + unread
        if not size:
            return False
        is_bulk = unread > 0 and size >= select.PIPE_BUF
        return is_bulk or not self._must_hold() or has_no_writer(_STDIN)

    def report_if_waiting(self) -> None:
        """Report the leniency if the job has got a short piece of input, and nothing has followed it."""
        if self._is_early and not self._has_reported and not select.select([_STDIN], [], [], 0)[0]:
            self._has_reported = True
            pedantic.tolerate("input is not held back")
