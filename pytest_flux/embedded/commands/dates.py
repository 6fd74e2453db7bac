"""Parse dates as users write them: ``now``, ``+10m``, ``3pm``, ``2030-01-31 12:00``; parse and format durations."""

from __future__ import annotations

import time
from contextlib import suppress

from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.duration import format_duration, parse_duration

_LONGEST = 999_999_999 * 86400.0
"""The longest duration in seconds that flux-core's Python programs accept with a unit: that of a timedelta."""


def parse_fsd(text: str) -> float:
    """Parse a duration. Raises ValueError with the error message of Flux's Python programs."""
    try:
        # Unlike C programs, Flux's Python programs require a decimal number. They allow a space before the unit.
        number = text.rstrip("smhd")
        seconds = parse_duration(f"{float(number)}{text[len(number) :]}")
    except ValueError:
        seconds = float("inf")
    if seconds > _LONGEST:
        raise ValueError("invalid Flux standard duration")
    return seconds


def parse_date(text: str, now: float) -> float:
    """Return the time that ``text`` denotes at the time ``now``, in seconds since the epoch. Raises ValueError.

    Like flux-core, this passes everything except offsets to parsedatetime, and so has the same quirks: ``March 3``
    keeps the current time of day. ISO 8601 with a ``T`` is rejected, since flux-core silently misreads it.
    """
    if text == "now":
        return now
    if text[:1] in ("+", "-"):
        offset = parse_fsd(text[1:])
        return now + offset if text[0] == "+" else now - offset

    if _is_basic_date(text):
        try:
            return time.mktime(time.strptime(text, "%Y%m%d"))
        except ValueError:
            raise ValueError(f'Invalid datetime: "{text}"') from None
    if "T" in text and _parse_iso(text) is not None:
        raise ValueError(f'Invalid datetime: "{text}": flux-core misreads this format; use a space instead of the T')

    from datetime import datetime

    import parsedatetime

    calendar = parsedatetime.Calendar(version=parsedatetime.VERSION_CONTEXT_STYLE)
    calendar.ptc.StartHour = 0
    fields, context = calendar.parse(text, sourceTime=time.localtime(now))
    if not context.hasDateOrTime:
        raise ValueError(f'Invalid datetime: "{text}"')
    return datetime(*fields[:6]).timestamp()  # noqa: DTZ001 - users mean local time


def parse_timestamp(text: str, now: float) -> float:
    """Like :func:`parse_date`, but also accept seconds since the epoch, unless they look like a date."""
    try:
        return parse_date(text, now)
    except ValueError:
        if not _is_basic_date(text):
            with suppress(ValueError):
                return float(text)
        raise


def _is_basic_date(text: str) -> bool:
    """Whether the site reads a text as YYYYMMDD, the basic format of ISO 8601."""
    return len(text) == len("YYYYMMDD") and text.isdecimal() and site_environ.has(changes.BASIC_DATES)


def parse_iso_or_date(text: str, now: float) -> float:
    """Like :func:`parse_date`, but also accept ISO 8601. For commands that flux-core does not have."""
    timestamp = _parse_iso(text)
    return parse_date(text, now) if timestamp is None else timestamp


def _parse_iso(text: str) -> float | None:
    from datetime import datetime

    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        return None


def brief_duration(seconds: float) -> str:
    """Format a duration with two significant digits, like fsd_format_duration_ex in flux-core."""
    return format_duration(max(seconds, 0.0), digits=2)
