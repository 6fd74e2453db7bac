"""Parse times as users write them: ``now``, ``+10m``, ``3pm``, ``2030-01-31 12:00``."""

from __future__ import annotations

import re
import time

from pytest_flux.protocol.duration import parse_duration

TYPE_CHECKING = False
if TYPE_CHECKING:
    from datetime import datetime

_DATES = ("%Y-%m-%d", "%m/%d/%Y", "%m/%d/%y", "%b %d %Y", "%B %d %Y")
_DATES_WITHOUT_YEAR = ("%b %d", "%B %d")
_TIMES = ("", "%H:%M", "%H:%M:%S", "%I%p", "%I:%M%p", "%I %p", "%I:%M %p")
_DAYS = {"yesterday": -1, "today": 0, "tomorrow": 1}
_UNITS = {"second": 1, "sec": 1, "minute": 60, "min": 60, "hour": 3600, "day": 86400, "week": 604800}
_LETTERS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
_RELATIVE = re.compile(
    r"(?:in )?(?P<count>\d+(?:\.\d+)?|an?) ?"
    rf"(?:(?P<unit>{'|'.join(_UNITS)})s?|(?<=[\d ])(?P<letter>[{''.join(_LETTERS)}]))(?: (?P<after>ago|from now))?"
)


def parse_moment(text: str, now: float | None = None) -> float:
    """Return the time for a text, in seconds since the epoch. Raises ValueError.

    flux-core accepts everything that the library parsedatetime accepts. This function accepts durations from now
    (``1h``, ``+1h``, ``in 2 hours``, ``5 minutes ago``), the usual forms of dates, a time of today, ``yesterday``,
    ``today`` and ``tomorrow``, and ISO 8601. If the library dateparser is installed, everything that it accepts is
    valid, too. A date without a year means its next occurrence, as in flux-core.
    """
    now = time.time() if now is None else now
    text = text.strip()
    if text.lower() == "now":
        return now
    if text[:1] in ("+", "-"):
        offset = parse_duration(text[1:])
        return now + offset if text[0] == "+" else now - offset
    if relative := _RELATIVE.fullmatch(text.lower()):
        size = _UNITS[relative["unit"]] if relative["unit"] else _LETTERS[relative["letter"]]
        seconds = float(relative["count"].replace("an", "1").replace("a", "1")) * size
        return now - seconds if relative["after"] == "ago" else now + seconds
    from datetime import datetime, timedelta

    base = datetime.fromtimestamp(now)  # noqa: DTZ006, users mean their own time
    day, _, rest = text.partition(" ")
    if day.lower() in _DAYS:
        base += timedelta(days=_DAYS[day.lower()])
        text = rest or "00:00"
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        pass
    # Add a year to dates without one, because the default year of strptime is not a leap year, and depends on the
    # version of Python.
    today = f"{base:%Y-%m-%d} "
    for prefix, form, dates in (
        (today, "%Y-%m-%d ", ("",)),
        ("", "", _DATES),
        # Try nine years, because the next 29 February can be eight years away.
        *((f"{year}-", "%Y-", _DATES_WITHOUT_YEAR) for year in range(base.year, base.year + 9)),
    ):
        for date in dates:
            for clock in _TIMES:
                try:
                    found = datetime.strptime(prefix + text, f"{form}{date} {clock}".strip())  # noqa: DTZ007
                except ValueError:
                    continue
                if dates is not _DATES_WITHOUT_YEAR or found.date() >= base.date():
                    return found.timestamp()
    return _parse_language(text, base)


def language_hint() -> str:
    """Return a hint to install dateparser, which understands more texts; empty if it is installed."""
    from importlib.util import find_spec

    return "" if find_spec("dateparser") else ' (more is understood after "pip install dateparser")'


def _parse_language(text: str, base: datetime) -> float:
    """Parse a text with the library dateparser, if that is installed. Raises ValueError."""
    from importlib import import_module

    try:
        parser = import_module("dateparser")
    except ImportError:
        raise ValueError(f'Invalid datetime: "{text}"{language_hint()}') from None
    found = parser.parse(text, languages=["en"], settings={"RELATIVE_BASE": base})
    if found is None:
        raise ValueError(f'Invalid datetime: "{text}"')
    return float(found.timestamp())


def brief_duration(seconds: float) -> str:
    """Format a duration with two significant digits, like fsd_format_duration_ex in flux-core."""
    if 0 < seconds < 0.1:
        return f"{seconds * 1000:.2g}ms"
    for unit, size, end in (("s", 1, 60), ("m", 60, 3600), ("h", 3600, 86400)):
        if seconds < end:
            return f"{seconds / size:.2g}{unit}"
    return f"{seconds / 86400:.2g}d"
