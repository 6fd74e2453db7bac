"""Tell shell scripts the time: through a file for whole seconds, and through the clock socket for fractions.

Bash cannot open a socket or run a program in the middle of ``$SECONDS``, but it can read a file. That also saves most
calls of ``date`` the start of Python. ``embedded/libexec/find-time-file`` has the shell's side.
"""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

from pytest_flux.reactor.virtual_clock import MICROSECONDS

if TYPE_CHECKING:
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor
    from pytest_flux.reactor.virtual_clock import VirtualClock

_WIDTH = 24
"""The file keeps its size, so a reader never finds it empty. Shells drop the newlines that fill it."""

_READING = 1000
"""The microseconds between two precise readings while time stands still. A real ``date`` takes about as long."""


class TimeFile:
    """Keeps the seconds since the epoch in the file at ``path``. Raises OSError."""

    def __init__(self, reactor: Reactor, clock: VirtualClock, path: str) -> None:
        self._reactor = reactor
        self._clock = clock
        self._path = path
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
        self._tick: Timer | None = None
        self._update()
        clock.on_change = self._update

    def _update(self) -> None:
        self._cancel_tick()
        seconds, fraction = divmod(self._clock.start + self._clock.upcoming(), MICROSECONDS)
        try:
            os.pwrite(self._descriptor, str(seconds).ljust(_WIDTH, "\n").encode(), 0)
        except OSError:
            # The disk is full. No time is better than a wrong one.
            self._remove()
        if self._clock.is_running:
            self._tick = self._reactor.call_later(1 - fraction / MICROSECONDS, self._update)

    def _cancel_tick(self) -> None:
        if self._tick is not None:
            self._tick.cancel()
            self._tick = None

    def close(self) -> None:
        """Remove the file."""
        self._clock.on_change = None
        self._cancel_tick()
        os.close(self._descriptor)
        self._remove()

    def _remove(self) -> None:
        with contextlib.suppress(OSError):
            os.unlink(self._path)


class PreciseReadings:
    """Makes each result of ``date +%N`` different. Scripts build names from it, and divide by the difference."""

    def __init__(self) -> None:
        self._count = 0
        self._latest: int | None = None

    def take(self, now: int) -> int:
        """Return the nanoseconds that a reading shows at ``now``, which is in microseconds."""
        self._latest = now if self._latest is None else max(now, self._latest + _READING)
        # Without the count, the fractions before and after a sleep of whole seconds would agree.
        self._count += 1
        return self._latest * 1000 + self._count - 1
