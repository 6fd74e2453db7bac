"""touch(1) with dates in virtual time."""

from __future__ import annotations

import getopt
import re
from typing import NoReturn

from pytest_flux.clock.commands.common import other_options, run_real_command
from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.commands.parsing import as_date, parse_date
from pytest_flux.clock.commands.recorded_dates import recorded_date
from pytest_flux.system.unpatched import os, time

_TIMES = ("-d", "--date", "-r", "--reference", "-t")


def run(arguments: list[str], converter: Converter) -> NoReturn:
    """Run the system's command with the stamp for the given date."""
    given, options, paths = _parse(arguments, converter.now)
    now = converter.to_virtual(os.stat(given["r"]).st_mtime_ns) if "r" in given else converter.now
    _touch(options, converter.make_stamp(parse_date(given["d"], now), paths), paths)


def run_in_real_time(arguments: list[str], converter: Converter) -> NoReturn:
    """Run the system's command outside jobs, and convert only a date that a job may have recorded."""
    given, options, paths = _parse(arguments, converter.real)
    moment = recorded_date(given["d"], converter)
    if moment is None:
        run_real_command("touch", arguments)
    _touch(options, converter.to_real(moment), paths)


def _parse(arguments: list[str], now: int) -> tuple[dict[str, str], list[str], list[str]]:
    """Return the date ("d") and any reference ("r"), the other options, and the paths. Without a date, run touch."""
    flags = ["date=", "no-create", "no-dereference", "reference=", "time="]
    pairs, paths = getopt.gnu_getopt(arguments, "acd:fhmr:t:", flags)
    given = {name[:3].lstrip("-"): value for name, value in pairs if name in _TIMES}
    if "t" in given:
        given["d"] = _date_of_digits(given["t"], now)
    if "d" not in given or {"r", "t"} <= given.keys():
        run_real_command("touch", arguments)
    return given, other_options(pairs, _TIMES), paths


def _touch(options: list[str], stamp: int, paths: list[str]) -> NoReturn:
    run_real_command("touch", [*options, "-d", as_date(stamp), "--", *paths])


def _date_of_digits(text: str, now: int) -> str:
    """Convert the argument of ``touch -t``. Raises ValueError."""
    match = re.fullmatch(r"(\d\d|\d{4})?(\d\d)(\d\d)(\d\d)(\d\d)(?:\.(\d\d))?", text)
    if match is None:
        raise ValueError(text)
    year, month, day, hour, minute, second = match.groups()
    return f"{year or time.localtime(now // SECOND).tm_year}-{month}-{day} {hour}:{minute}:{second or 0}"
