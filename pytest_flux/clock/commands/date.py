"""date(1) on the virtual clock: the system's command formats the time, and we tell it which."""

from __future__ import annotations

import getopt
import re
import sys
from typing import NoReturn

from pytest_flux.clock.commands.common import find_real_command, other_options, run_real_command
from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.commands.parsing import as_date, parse_date
from pytest_flux.environment.clock_socket import PLAIN, read_clock
from pytest_flux.system.unpatched import open, os, subprocess, time

_UTC = frozenset(("-u", "--utc", "--universal"))
_SHOWING = ("date=", "debug", "file=", "reference=", "rfc-email", "rfc-2822", "rfc-3339=", "utc", "universal")
"""The long options with which ``date`` may show the present time."""


def at_time(arguments: list[str], now: int) -> list[str]:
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
    if files:
        return [*_for_file(files[-1]), *other_options(pairs, ("-r", "--reference")), *iso, *operands]
    if any(name in ("-f", "--file") for name, _ in pairs):
        return _for_list(pairs, [*iso, *operands], now) or arguments
    wanted = [value for name, value in pairs if name in ("-d", "--date")]
    if not wanted:
        # BusyBox rejects a fraction, so we pass one only if it may be shown.
        return ["-d", as_date(now) if _shows_fraction(arguments) else f"@{seconds}", *arguments]
    options = other_options(pairs, ("-d", "--date"))
    return ["-d", _resolve(wanted[-1], now, options), *options, *iso, *operands]


def _shows_fraction(arguments: list[str]) -> bool:
    return any(re.search(r"%[-_^#+\d]*N|^-.*[I=]ns$|^ns$", word) for word in arguments)


def _for_list(pairs: list[tuple[str, str]], others: list[str], now: int) -> list[str]:
    """The arguments that show the dates in the file of ``-f``. Replaces stdin. Empty if there is no such file."""
    from pytest_flux.system.unpatched import tempfile

    path = [value for name, value in pairs if name in ("-f", "--file")][-1]
    options = other_options(pairs, ("-f", "--file"))
    try:
        with open(0 if path == "-" else path, errors="replace", closefd=path != "-") as file:
            lines = [_resolve(line.removesuffix("\n"), now, options) for line in file]
    except OSError:
        return []
    with tempfile.TemporaryFile("w+") as completed:
        completed.writelines(f"{line}\n" for line in lines)
        completed.seek(0)
        os.dup2(completed.fileno(), 0)
    return ["-f", "-", *options, *others]


def _for_file(path: str) -> list[str]:
    """The arguments that show when a file was modified."""
    try:
        return ["-d", as_date(Converter().to_virtual(os.stat(path).st_mtime_ns))]
    except (OSError, LookupError):
        return ["-r", path]


def _resolve(text: str, now: int, options: list[str]) -> str:
    """A string that means to ``date`` what ``text`` means at the time ``now``, or that is invalid too."""
    utc = list(_UTC.intersection(options))
    try:
        return as_date(parse_date(text, now, is_utc=bool(utc)))
    except ValueError:
        pass
    argv = [find_real_command("date") or "false", *utc, "-d", text]
    if subprocess.run(argv, capture_output=True, check=False).returncode != 0:
        return text
    # A date such as "Feb 29" is valid at the real time only. `date` rejects the brackets, and shows them to the user.
    return f"{text} [on {time.strftime('%F', time.localtime(now // SECOND))}]"


def run(arguments: list[str], reading: str) -> NoReturn:
    """Run the system's ``date`` at the time in ``reading``, or else at that of the clock."""
    now = int(reading.replace(".", "")) if reading else read_clock(PLAIN)
    run_real_command("date", arguments if now is None else at_time(arguments, now))
