"""The buffering of a job's piped input by `flux job attach`.

flux-core sends input from a pipe only when it has 128 KiB or the pipe is closed, so a program that waits
for the job's answer to a line hangs. Our command does the same, and records a cause for the report.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable

from pytest_flux.embedded.commands.command import explain
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

BUFFER_SIZE = 1 << 17
_PAUSE = 0.5
"""After this many seconds without more input, the writer may be waiting for the job."""
_STDIN = 0


def is_buffered() -> bool:
    """Whether the site's release would hold back the data on stdin. Files have no pauses, so they do not count."""
    try:
        mode = os.fstat(_STDIN).st_mode
    except OSError:
        return False
    return (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)) and site_environ.has(changes.BUFFERED_INPUT)


class PipedInput:
    """Passes the data from stdin to ``send``, and ``b""`` at the end. ``held`` has the data that were not sent."""

    def __init__(self, reactor: Reactor, send: Callable[[bytes], None]) -> None:
        self._reactor = reactor
        self._send = send
        self._timer: Timer | None = None
        self._has_explained = False
        self.held = bytearray()

    def feed(self, data: bytes) -> None:
        """Take the next piece of input. At most BUFFER_SIZE bytes may arrive between two calls of ``send``."""
        if self._timer is not None:
            self._timer.cancel()
        self.held += data
        if len(self.held) >= BUFFER_SIZE or (self.held and not data):
            self._send(bytes(self.held))
            self.held.clear()
        if not data:
            self._send(b"")
        elif self.held and not self._has_explained:
            self._timer = self._reactor.call_later(_PAUSE, self._explain)

    def _explain(self) -> None:
        self._has_explained = True
        fact = "Flux holds back a job's input until its pipe is closed or 128 KiB have arrived"
        explain(f"{fact}; pass --unbuffered to `flux run` or `flux job attach`", "input-not-buffered")
