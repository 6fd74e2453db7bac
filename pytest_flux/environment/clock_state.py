"""The exact state of a virtual clock, for ``date``, which reads it without asking the instance.

Rank 0 keeps it in one line of a file (``embedded/broker/clock/readings.py``), and ``embedded/libexec/clock-date`` is
the shell's side. Times are in microseconds.

Under ``FluxInstance.run()``, ``date`` starts at the instance's time. From then on, it runs at real speed and also
makes each jump of the clock. If it stood still with the clock, a script that polls until a deadline would never end.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from pytest_flux.environment import clock_socket, following
from pytest_flux.system.unpatched import open, os, time


class ClockState(NamedTuple):
    """The fields of the line, in their order."""

    now: int
    written: int
    """The real time at which the clock showed ``now``."""
    is_running: int
    """1 if time passes at real speed, and otherwise 0."""
    jumped: int
    """The total length of all jumps."""
    reading_base: int
    """The n-th reading of a fraction shows at least this time plus n milliseconds."""


def _read_state(environ: Mapping[str, str]) -> ClockState | None:
    try:
        with open(following.state_file(following.directory_of(environ[clock_socket.VARIABLE]))) as file:
            return ClockState(*map(int, file.read().split()))
    except (KeyError, OSError, TypeError):
        return None


def with_date_offset(environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return ``environ`` for a program whose ``date`` starts at the present time of the clock, if there is one."""
    if (state := _read_state(environ)) is None:
        return environ
    real = state.written if state.is_running else time.time_ns() // 1000
    return {**environ, clock_socket.DATE_OFFSET: f"{state.now - real},{state.jumped}"}


def read_date_offsets() -> tuple[int, int]:
    """The nanoseconds by which such a ``date`` was ahead of real time at the start, and by which it is now.

    Raises LookupError if the instance has ended.
    """
    if (state := _read_state(os.environ)) is None:
        raise LookupError("no clock")
    offset, jumped = map(int, os.environ[clock_socket.DATE_OFFSET].split(","))
    return offset * 1000, (offset + state.jumped - jumped) * 1000
