"""Decide how long a race window stays open by default.

Each window belongs to one process, the requester. Racy code sends its next request without sleeping, and correct code
sleeps until Flux has taken the step. So the window closes as soon as the requester is asleep, and ordinary waiting
costs no more than a few looks at /proc. If the requester keeps running, it closes when flux-core's would.
"""

from __future__ import annotations

from pytest_flux.embedded.broker.races.clients import PAUSE
from pytest_flux.embedded.broker.races.windows import QUIET_TICKS, Window, Windows, slowdown
from pytest_flux.system.process_table import is_runnable

_TICK = 0.001


class RequesterWindows(Windows):
    """Windows whose only witness is their requester."""

    def open(self, kind: str, job_id: int, requester: int) -> Window:
        """Open a window unless it is already open, and return it."""
        window = self._open.get((kind, job_id))
        if window is None:
            now = self._reactor.monotonic()
            window = self._open[kind, job_id] = Window(now, now + PAUSE * slowdown(), requester, set())
            if not self._is_ticking:
                self._is_ticking = True
                self._reactor.call_soon(self._tick)
        return window

    def _tick(self) -> None:
        requesters = {pid for window in self._open.values() for pid in window.witnesses}
        asleep = {pid for pid in requesters if not is_runnable(pid)}
        now = self._reactor.monotonic()
        for key, window in list(self._open.items()):
            if window.witnesses <= asleep:
                window.quiet += 1
            else:
                window.quiet = 0
            if window.quiet >= QUIET_TICKS or now >= window.deadline:
                self.close(*key)
        if not self._open:
            self._is_ticking = False
        elif asleep:
            # A few rounds of the reactor deliver what the requester is waiting for, and read what it has sent.
            self._reactor.call_soon(self._tick)
        else:
            self._reactor.call_later(_TICK, self._tick)
