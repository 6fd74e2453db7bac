"""date(1) on the virtual clock: the system's command formats the time, and we tell it which."""

from __future__ import annotations

import getopt
import re
import sys
from datetime import date, timedelta
from typing import NoReturn

from pytest_flux.clock.commands.common import find_real_command, other_options, run_real_command
from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.following.file_times import YEAR
from pytest_flux.environment.clock_socket import PLAIN, read_clock
from pytest_flux.system.unpatched import open, os, subprocess, time

_UTC = frozenset(("-u", "--utc", "--universal"))
_SHOWING = ("date=", "debug", "file=", "reference=", "rfc-email", "rfc-2822", "rfc-3339=", "utc", "universal")
"""The long options with which ``date`` may show the present time."""

_COUNT = r"[+-]?\s*\d+(?:[.,]\d+)?\s*(?:year|month|fortnight|week|day|hour|min(?:ute)?|sec(?:ond)?)s?\b"
_TIME = r"\d+(?::\d+)*\s*[ap]\.?m\b|\d+(?::\d+)+(?:\.\d+)?(?:\s*[+-]\d+)?|(?:utc|gmt)[+-]\d+"
_MONTH = r"(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\.?"
_DATE_WITHOUT_YEAR = rf"\D*?(\d+/\d+|{_MONTH}\s*\d+|\d+[\s-]*{_MONTH})\D*"

_WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_ORDINALS = {"last": -1, "this": 0, "next": 1, "first": 1, "third": 3, "fourth": 4, "fifth": 5}
_WEEKDAY = rf"\b(?:({'|'.join(_ORDINALS)}) +)?({'|'.join(_WEEKDAYS)})(?:s|nes|rs?|ur)?(?:day)?\b"


def at_time(arguments: list[str], now: int, *, converts_files: bool = True) -> list[str]:
    """Change the arguments of ``date`` so that it takes ``now``, in nanoseconds, for the present time."""
    # getopt knows no optional values, so it must not see the option for ISO 8601.
    words = []
    for word in arguments:
        if word.startswith("-uI"):
            words += ["-u", f"-{word[2:]}"]
        else:
            words.append(word)
    iso = [word for word in words if word.startswith(("-I", "--iso"))]
    try:
        pairs, operands = getopt.gnu_getopt([word for word in words if word not in iso], "d:f:r:Ru", _SHOWING)
    except getopt.GetoptError:
        return arguments
    if not all(operand.startswith("+") for operand in operands):
        return arguments
    seconds = now // SECOND
    if sys.platform == "darwin":
        return ["-r", str(seconds), *arguments]
    files = [value for name, value in pairs if name in ("-r", "--reference")]
    if files and not converts_files:
        return arguments
    if files:
        return [*_for_file(files[-1]), *other_options(pairs, ("-r", "--reference")), *iso, *operands]
    if any(name in ("-f", "--file") for name, _ in pairs):
        return _for_list(pairs, [*iso, *operands], now) or arguments
    wanted = [value for name, value in pairs if name in ("-d", "--date")]
    if not wanted:
        # BusyBox rejects a fraction, so we pass one only if it may be shown.
        return ["-d", as_date(now) if _shows_fraction(arguments) else f"@{seconds}", *arguments]
    options = other_options(pairs, ("-d", "--date"))
    completed = _complete_date(wanted[-1], now, is_utc=not _UTC.isdisjoint(options))
    return ["-d", completed, *options, *iso, *operands]


def _shows_fraction(arguments: list[str]) -> bool:
    return any(re.search(r"%[-_^#+\d]*N|^-.*[I=]ns$|^ns$", word) for word in arguments)


def _for_list(pairs: list[tuple[str, str]], others: list[str], now: int) -> list[str]:
    """The arguments that show the dates in the file of ``-f``. Replaces stdin. Empty if there is no such file."""
    from pytest_flux.system.unpatched import tempfile

    path = [value for name, value in pairs if name in ("-f", "--file")][-1]
    options = other_options(pairs, ("-f", "--file"))
    try:
        with open(0 if path == "-" else path, errors="replace", closefd=path != "-") as file:
            lines = [_complete_date(line.strip(), now, is_utc=not _UTC.isdisjoint(options)) for line in file]
    except OSError:
        return []
    with tempfile.TemporaryFile("w+") as completed:
        completed.writelines(f"{line}\n" for line in lines)
        completed.seek(0)
        os.dup2(completed.fileno(), 0)
    return ["-f", "-", *options, *others]


def parse_date(text: str, now: int) -> int:
    """Parse a date as ``date -d`` does at the time ``now``. Both times are in nanoseconds. Raises ValueError."""
    completed = _complete_date(text, now, is_utc=False)
    seconds, nanoseconds = _run_date("-d", completed, "+%s %N").stdout.split()
    return int(seconds) * SECOND + int(nanoseconds)


def as_date(moment: int) -> str:
    """Write a time in nanoseconds as ``date -d`` accepts it."""
    return f"@{moment // SECOND}.{moment % SECOND:09}"


def _run_date(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([find_real_command("date") or "false", *arguments], capture_output=True, check=False)


def _for_file(path: str) -> list[str]:
    """The arguments that show when a file was modified."""
    try:
        return ["-d", as_date(Converter().to_virtual(os.stat(path).st_mtime_ns))]
    except (OSError, LookupError):
        return ["-r", path]


def _complete_date(text: str, now: int, *, is_utc: bool) -> str:
    """Add ``now``, in nanoseconds, to a string such as "+1 hour" or "10:00", unless it has its own date and time."""
    seconds, fraction = divmod(now, SECOND)
    moment = time.gmtime(seconds) if is_utc else time.localtime(seconds)
    # Blank out counts and times, so that the remaining numbers are those of the calendar date.
    calendar = text.lower()
    for item in (r'^\s*tz="[^"]*"', _COUNT, _TIME):
        calendar = re.sub(item, lambda match: " " * len(match[0]), calendar)
    if match := re.fullmatch(_DATE_WITHOUT_YEAR, calendar):
        if not match[1][-1].isdigit() and re.match(rf"\s*{_COUNT}", text[match.end(1) :].lower()):
            return text  # In "3 Mar +2 days", GNU date itself takes the count for the year.
        if "/" in match[1]:
            separator = "/"
        elif match[1][0].isalpha():
            separator = ", "
        else:
            separator = " "
        return f"{text[: match.end(1)]}{separator}{moment.tm_year}{text[match.end(1) :]}"
    if (match := re.search(_WEEKDAY, calendar)) and not re.search(rf"\d[/-]\d|\d{{5}}|{_MONTH}", calendar):
        # `date` ignores a weekday next to a date, so we must find the day ourselves.
        ordinal, ahead = _ORDINALS.get(match[1], 0), (_WEEKDAYS.index(match[2]) - moment.tm_wday) % 7
        day = date(*moment[:3]) + timedelta(days=ahead + 7 * (ordinal - (ordinal > 0 and ahead > 0)))
        return f"{text[: match.start()]} {day} {text[match.end() :].lstrip('.,')}"
    # `date` rejects a string with two dates or two times. A string with a date, or an empty one, means midnight.
    # Without its zone, a time is ambiguous in the hour that repeats when daylight saving time ends.
    zone = "%z" if "TZ=" in text else "%Z"
    full = "%F %T"
    if fraction:
        full += f".{fraction:09}"
    forms = ("%F",) if not text.strip() else (f"{full} {zone}", full, "%F")
    for candidate in (f"{text} {time.strftime(form, moment)}" for form in forms):
        if _run_date("-d", candidate).returncode == 0:
            return candidate
    return text


def is_literal(text: str, moment: int, now: int) -> bool:
    """Whether ``text``, which means ``moment`` at the time ``now``, means the same at any other time."""
    return parse_date(text, now + 2 * YEAR) == moment


def run(arguments: list[str], reading: str, *, is_under_run: bool) -> NoReturn:
    """Run the system's ``date`` at the time in ``reading``, or else at that of the clock. Raises LookupError."""
    now: int | None
    if reading:
        now = int(reading.replace(".", ""))
    elif is_under_run:
        from pytest_flux.environment.clock_state import read_date_offsets

        now = time.time_ns() + read_date_offsets()[1]
    else:
        now = read_clock(PLAIN)
    run_real_command("date", arguments if now is None else at_time(arguments, now, converts_files=not is_under_run))
