"""Create the virtual clock of a broker, and decide at what time it starts."""

from __future__ import annotations

import contextlib
from datetime import UTC
from typing import TYPE_CHECKING, Any, get_args

from pytest_flux.environment import clock_socket
from pytest_flux.protocol import literals
from pytest_flux.reactor.virtual_clock import MICROSECONDS, VirtualClock

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes

MODES = get_args(literals.ClockMode)

SHARED = "shared"
"""The value of ``clock.mode`` in a nested instance, whose time is that of the outermost instance."""

_DEFAULT_START = 946684800.0
"""2000-01-01, a Saturday. The start is constant, so that the event logs of two runs can be compared byte by byte."""

LAST_DATE = 253402300800.0
"""The end of the year 9999, the last moment that Python's dates can represent, rounded up."""


def make_clock(attributes: Attributes) -> VirtualClock:
    """Make the clock that the attributes ``clock.mode`` and ``clock.start`` describe. ValueError for invalid ones."""
    mode = attributes.get("clock.mode")
    if mode is None:
        raise ValueError("clock.start needs clock.mode=manual or auto")
    if mode not in MODES:
        raise ValueError(f"invalid clock.mode={mode}: expected {' or '.join(MODES)}")
    start = attributes.get("clock.start")
    return VirtualClock(_DEFAULT_START if start is None else _parse_start(start))


def make_shared_clock(attributes: Attributes) -> VirtualClock | None:
    """Make the clock of a nested broker, which starts at the outermost instance's time. None if that is gone."""
    now = clock_socket.read_clock(clock_socket.PLAIN)
    if now is None:
        return None
    attributes.set("clock.mode", SHARED)
    return VirtualClock(now // 1000 / MICROSECONDS)


def _parse_start(text: str) -> float:
    from datetime import datetime

    with contextlib.suppress(ValueError):
        try:
            seconds = float(text)
        except ValueError:
            moment = datetime.fromisoformat(text)
            seconds = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
        if 0 <= seconds < LAST_DATE:
            return seconds
    raise ValueError(f"invalid clock.start={text}: expected seconds since 1970, or a time such as 2030-01-31T12:00")


def continue_time(clock: VirtualClock, attributes: Attributes, checkpoints: list[Any]) -> None:
    """Start the clock of a restarted instance after the latest of its checkpoints.

    The time is rounded up to a full second, so that it does not depend on how long the shutdown took. Checkpoints
    may come from an untrusted source, so those without a valid time are ignored.
    """
    found = [each.get("timestamp") for each in checkpoints if isinstance(each, dict)]
    last = max((each for each in found if isinstance(each, (int, float)) and 0 < each < LAST_DATE), default=None)
    if last is not None and attributes.get("clock.mode") != SHARED:
        set_start(clock, attributes, (int(last) + 1) * MICROSECONDS)


def set_start(clock: VirtualClock, attributes: Attributes, start: int) -> None:
    """Set the start of the clock, in microseconds since the epoch. Timers are still due after the same delays."""
    if start != clock.start:
        clock.start = start
        clock.note_change()
        attributes.correct("broker.starttime", f"{start / MICROSECONDS:.2f}")
