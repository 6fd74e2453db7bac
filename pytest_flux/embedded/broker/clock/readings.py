"""Tell shell scripts the time, through one file for whole seconds and one for the exact state of the clock.

Bash cannot open a socket or run a program in the middle of ``$SECONDS``, but it can read a file. That also saves most
calls of ``date`` the start of Python. ``embedded/libexec/find-time-file`` and ``clock-date`` have the shell's side.

Each result of ``date +%N`` is different, because scripts build names from it, and divide by the difference. A third
file counts these readings.

The state is one line, with times in microseconds: the clock's time; the real time at which it showed that; 1 if it
runs at real speed, or else 0; the base of readings, of which the n-th is at least n milliseconds later; and the
clock's start.
"""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

from pytest_flux.environment import following
from pytest_flux.reactor.clock import Clock
from pytest_flux.reactor.virtual_clock import MICROSECONDS

if TYPE_CHECKING:
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor
    from pytest_flux.reactor.virtual_clock import VirtualClock

_WIDTH = 96
"""Each file keeps its size, so a reader never finds it empty. Shells drop the newlines that fill it."""

_READING = 1000
"""The microseconds between two precise readings while time stands still. A real ``date`` takes about as long."""


class TimeFiles:
    """Keeps the files of the clock whose processes join at ``directory`` up to date. Raises OSError."""

    def __init__(self, reactor: Reactor, clock: VirtualClock, directory: str) -> None:
        self._reactor = reactor
        self._clock = clock
        self._paths = (
            following.time_file(directory),
            following.state_file(directory),
            following.readings_file(directory),
        )
        self._descriptors = [os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600) for path in self._paths]
        self._tick: Timer | None = None
        # A restart will move `clock.start` to the checkpoint, but the dates of its earlier jobs still count.
        self._first_start = clock.start
        self._reading_base = 0
        self._update()
        clock.on_change = self._update

    def _update(self) -> None:
        self._cancel_tick()
        clock, (seconds_file, state_file, readings_file) = self._clock, self._descriptors
        now = clock.start + clock.upcoming()
        # The next reading shows the present time, unless the earlier ones have run ahead of it.
        self._reading_base = max(self._reading_base, now - (os.fstat(readings_file).st_size + 1) * _READING)
        real = round(Clock().time() * MICROSECONDS)
        state = f"{now} {real} {clock.is_running:d} {self._reading_base} {self._first_start}"
        seconds, fraction = divmod(now, MICROSECONDS)
        try:
            for descriptor, text in ((seconds_file, str(seconds)), (state_file, state)):
                os.pwrite(descriptor, text.ljust(_WIDTH, "\n").encode(), 0)
        except OSError:
            # The disk is full. No time is better than a wrong one.
            self._remove()
        if clock.is_running:
            self._tick = self._reactor.call_later(1 - fraction / MICROSECONDS, self._update)

    def _cancel_tick(self) -> None:
        if self._tick is not None:
            self._tick.cancel()
            self._tick = None

    def close(self) -> None:
        """Remove the files."""
        self._clock.on_change = None
        self._cancel_tick()
        for descriptor in self._descriptors:
            os.close(descriptor)
        self._remove()

    def _remove(self) -> None:
        for path in self._paths:
            with contextlib.suppress(OSError):
                os.unlink(path)
