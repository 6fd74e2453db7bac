"""Timeouts as users write them: seconds, a duration such as ``"90s"`` (RFC 23), or a timedelta."""

from __future__ import annotations

import re

from pytest_flux.protocol.errors import ProtocolError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from datetime import timedelta

    Timeout = float | str | timedelta

ROUND_TRIP = 1.0
"""Seconds that a broker gets to say whether the condition of a wait holds, if the wait itself allows no time."""

_SHORTEST_WAIT = 0.01


def allows_no_time(timeout: Timeout | None) -> bool:
    """Whether a timeout, such as 0, is too short for any response. A longer one is never extended."""
    return timeout is not None and to_seconds(timeout) < _SHORTEST_WAIT


def time_for_response(seconds: float) -> float:
    """The timeout for the first response of a wait."""
    return ROUND_TRIP if allows_no_time(seconds) else seconds


def to_seconds(timeout: Timeout) -> float:
    """Convert a timeout to seconds. Raises TypeError or ValueError if it is not a duration."""
    # Every comparison with NaN is false, so such a deadline would never pass.
    if isinstance(timeout, (int, float)) and timeout == timeout:
        return timeout
    # Imported late, because the `flux` command passes only numbers and must start fast.
    from datetime import timedelta

    from pytest_flux.protocol.duration import parse_duration

    if isinstance(timeout, timedelta):
        return timeout.total_seconds()
    problem = f"invalid timeout {timeout!r}: expected seconds, a duration such as '90s', or a timedelta"
    if isinstance(timeout, float):
        raise ValueError(problem)  # noqa: TRY004 - the type is right
    if not isinstance(timeout, str):
        if not hasattr(timeout, "__float__"):
            raise TypeError(problem)
        return to_seconds(float(timeout))
    # Flux reads a string without a number, such as "" or "s", as 0; we reject it.
    if timeout.strip() in ("", "ms", "s", "m", "h", "d"):
        raise ValueError(problem)
    try:
        return parse_duration(timeout)
    except ProtocolError:
        raise ValueError(problem + suggest_duration(timeout)) from None


def suggest_duration(value: object) -> str:
    """The end of an error message: Flux's form of a duration such as Slurm's ``"1-03:00:00"``, or else nothing."""
    match = re.fullmatch(r"(?:(\d{1,9})-)?(\d{1,9}):(\d\d?)(?::(\d\d?))?", value) if isinstance(value, str) else None
    if match is None:
        return ""
    days, hours, minutes, seconds = (int(each or 0) for each in match.groups())
    total = ((days * 24 + hours) * 60 + minutes) * 60 + seconds
    # Two numbers are hours and minutes to LSF, but minutes and seconds to Slurm.
    readings = [total] if match[1] or match[4] else [total, total // 60]
    return f"; did you mean {' or '.join(repr(_in_whole_units(each)) for each in readings)}?"


def _in_whole_units(seconds: int) -> str:
    return next(f"{seconds // size}{unit}" for unit, size in (("h", 3600), ("m", 60), ("s", 1)) if not seconds % size)


def optional_seconds(timeout: Timeout | None) -> float | None:
    """Like :func:`to_seconds`, but None stays None."""
    return None if timeout is None else to_seconds(timeout)
