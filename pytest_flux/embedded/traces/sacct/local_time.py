"""Convert sacct's dates, which are in the cluster's local time, to timestamps."""

from __future__ import annotations

import math
from datetime import UTC, datetime, tzinfo

_DISORDER = 60.0
"""sacct lists jobs by id, which is submission order give or take this many seconds."""


def find_timezone(timezone: str | tzinfo | None) -> tzinfo | None:
    """Look up a time zone by name; None stands for the local one. Raises ValueError."""
    if timezone is None or isinstance(timezone, tzinfo):
        return timezone
    if timezone == "UTC":
        # Minimal systems have no time zone database.
        return UTC
    from zoneinfo import ZoneInfo

    try:
        return ZoneInfo(timezone)
    except KeyError, ValueError, OSError, TypeError:
        raise ValueError(
            f"timezone={timezone!r}: unknown time zone; expected a name such as 'America/New_York' (if this system "
            "has no time zone database, install tzdata)"
        ) from None


class LocalTime:
    """Reads the dates of one dump, in the order of its rows.

    When daylight saving time ends, an hour occurs twice. A date in that hour means its first occurrence, unless that
    would put it before an event that must precede it.
    """

    def __init__(self, timezone: tzinfo | None) -> None:
        self._timezone = timezone
        self._last_ambiguous = -math.inf

    def submit(self, text: str) -> float:
        """The submit time of the next job. Raises ValueError."""
        first, second = self._occurrences(text)
        if first >= second:
            return first
        is_second = first < self._last_ambiguous - _DISORDER < second + (second - first)
        self._last_ambiguous = second if is_second else first
        return self._last_ambiguous

    def after(self, text: str, earlier: float) -> float:
        """The time of an event that cannot precede ``earlier``. Raises ValueError."""
        first, second = self._occurrences(text)
        return first if first >= earlier else max(first, second)

    def _occurrences(self, text: str) -> tuple[float, float]:
        if text.isdecimal():
            # SLURM_TIME_FORMAT=%s
            return float(text), float(text)
        date = datetime.fromisoformat(text)
        if date.tzinfo is None:
            date = date.replace(tzinfo=self._timezone)
        return date.timestamp(), date.replace(fold=1).timestamp()
