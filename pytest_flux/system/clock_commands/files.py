"""stat(1) and find(1) with the times of files in virtual time, so that scripts can compute the age of a file."""

from __future__ import annotations

import getopt
import re
import sys

from pytest_flux.system import following
from pytest_flux.system.clock_commands.common import find_real_command, run_real_command
from pytest_flux.system.clock_socket import read_clock
from pytest_flux.system.file_times import FileTimes
from pytest_flux.system.unpatched import os, subprocess, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

_TIMEOUT = 30.0
_SECOND = 1_000_000_000
_UNITS = {"min": 60 * _SECOND, "time": 86400 * _SECOND}


class Converter:
    """Converts the times of files at the present moment. Raises LookupError if processes do not follow the clock."""

    def __init__(self) -> None:
        now = read_clock(_TIMEOUT)
        if now is None:
            raise LookupError("no clock")
        self.now, self._real = now * 1000, time.time_ns()
        self._times = FileTimes(os.environ[following.VARIABLE])
        self._times.refresh()

    def to_virtual(self, stamp: int) -> int:
        """See FileTimes."""
        return self._times.to_virtual(stamp, self.now, self._real)

    def to_real(self, moment: int) -> int:
        """See FileTimes."""
        return self._times.to_real(moment, self.now, self._real)


def _fill_in_times(form: str, path: str, converter: Converter, *, follows_links: bool) -> str:
    """Replace %X, %Y and %Z in a format of ``stat``."""
    try:
        found = os.stat(path, follow_symlinks=follows_links)
    except OSError:
        return form
    stamps = {"%X": found.st_atime_ns, "%Y": found.st_mtime_ns, "%Z": found.st_ctime_ns}
    texts = {code: str(converter.to_virtual(stamp) // _SECOND) for code, stamp in stamps.items()}
    return re.sub("%[%XYZ]", lambda match: texts.get(match[0], match[0]), form)


def _run_stat(arguments: list[str], converter: Converter) -> NoReturn:
    try:
        pairs, paths = getopt.gnu_getopt(arguments, "Lc:", ["dereference", "format=", "printf="])
    except getopt.GetoptError:
        run_real_command("stat", arguments)
    links = [name for name, _ in pairs if name in ("-L", "--dereference")]
    forms = [(name, value) for name, value in pairs if name not in links]
    if not forms or not paths or not re.search("%[XYZ]", forms[-1][1]):
        run_real_command("stat", arguments)
    (option, form), status = forms[-1], 0
    for path in paths:
        words = [*links, option, _fill_in_times(form, path, converter, follows_links=bool(links)), "--", path]
        status |= subprocess.call(["stat", *words], executable=find_real_command("stat"))
    sys.exit(status)


def _age_test(letter: str, unit: str, value: str, converter: Converter) -> list[str]:
    """The equivalent of a test such as ``-mmin +10``. find rounds ages up to minutes, but down to days."""

    def is_younger_than(count: float) -> list[str]:
        seconds, nanoseconds = divmod(converter.to_real(converter.now - int(count * _UNITS[unit])), _SECOND)
        return [f"-newer{letter}t", f"@{seconds}.{nanoseconds:09}"]

    count = abs(float(value))
    upper = count + (unit == "time")
    if value.startswith("-"):
        return is_younger_than(count)
    if value.startswith("+"):
        return ["(", "!", *is_younger_than(upper), ")"]
    return ["(", *is_younger_than(upper), "!", *is_younger_than(upper - 1), ")"]


def _run_find(arguments: list[str], converter: Converter) -> NoReturn:
    words, rest = [], list(arguments)
    while rest:
        word = rest.pop(0)
        match = re.fullmatch("-([acm])(min|time)", word)
        if match and rest and re.fullmatch(r"[-+]?\d+(\.\d+)?", rest[0]):
            words += _age_test(match[1], match[2], rest.pop(0), converter)
        else:
            words.append(word)
    run_real_command("find", words)


def main(name: str, arguments: list[str]) -> NoReturn:
    """Run the system's ``stat`` or ``find``. Only the options of the GNU commands are converted."""
    try:
        converter = Converter()
    except LookupError:
        run_real_command(name, arguments)
    if sys.platform == "darwin":
        run_real_command(name, arguments)
    (_run_stat if name == "stat" else _run_find)(arguments, converter)
