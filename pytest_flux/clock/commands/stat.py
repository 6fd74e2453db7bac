"""stat(1) with the times of files in virtual time, so that scripts can compute ages."""

from __future__ import annotations

import getopt
import re
from typing import NoReturn

from pytest_flux.clock.commands.common import run_real_command
from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.commands.marked_times import mark, run_and_fill_in
from pytest_flux.system.unpatched import time

_TIME = r"%(-?\d*(?:\.\d*)?)([%WXYZwxyz])"


def run(arguments: list[str], converter: Converter) -> NoReturn:
    """Run the system's command once for all files."""
    # getopt needs quadratic time for operands, so it sees only the words up to the last option and its value.
    end = max((index + 2 for index, word in enumerate(arguments) if word.startswith("-")), default=0)
    pairs, paths = getopt.gnu_getopt(arguments[:end], "Lc:", ["dereference", "format=", "printf="])
    paths += arguments[end:]
    links = [name for name, _ in pairs if name in ("-L", "--dereference")]
    forms = [(name, value) for name, value in pairs if name not in links]
    if not forms or not paths or not re.search(_TIME, forms[-1][1]):
        run_real_command("stat", arguments)

    def show(size: str, code: str, stamp: int, separator: str) -> str:
        if code in "Ww" and not stamp:
            # The file system does not record when a file was created.
            return f"%{size}s" % "-" if code == "w" else _format_time(size, code, 0, separator)
        return _format_time(size, code, converter.to_virtual(stamp), separator)

    option, form = forms[-1]
    run_and_fill_in("stat", [*links, option, re.sub(_TIME, _mark_time, form), "--", *paths], show)


def _mark_time(match: re.Match[str]) -> str:
    size, code = match.groups()
    return match[0] if code == "%" else mark(size, code, f"%.9{code.upper()}")


def _format_time(size: str, code: str, moment: int, separator: str) -> str:
    """Format a time as the directive ``%<size><code>`` does."""
    seconds, fraction = divmod(moment, SECOND)
    if code.islower():
        return f"%{size}s" % time.strftime(f"%F %T.{fraction:09} %z", time.localtime(seconds))
    width, point, digits = size.partition(".")
    decimals = f"{separator}{fraction:09}"[: 1 + int(digits or 9)].rstrip(separator) if point else ""
    return f"%{width}s" % f"{seconds}{decimals}"
