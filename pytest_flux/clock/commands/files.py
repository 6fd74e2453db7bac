"""stat(1), find(1) and touch(1) with the times of files in virtual time, so that scripts can compute ages."""

from __future__ import annotations

import getopt
import re
import sys
from contextlib import suppress
from typing import NoReturn

from pytest_flux.clock.commands.common import find_real_command, original_environ, other_options, run_real_command
from pytest_flux.clock.commands.converter import Converter
from pytest_flux.clock.commands.date import parse_date
from pytest_flux.environment import clock_socket, following
from pytest_flux.system.unpatched import os, subprocess, time

_SECOND = 1_000_000_000
_AHEAD = _SECOND // 10
"""Files are slightly ahead of the clock. After ``sleep 2d``, they must still be a full two days old."""

_UNITS = {"min": 60 * _SECOND, "time": 86400 * _SECOND}

_STAT_TIME = r"%(-?\d*)(\.\d*)?([%WXYZwxyz])"
_FIND_TIME = r"%(-?\d*(?:\.\d+)?)(%|[act]|[ACT].)"
_TOUCH_TIMES = ("-d", "--date", "-r", "--reference", "-t")
_ACTION = "-(f?print[0f]?|f?ls|(exec|ok)(dir)?|delete)"
_GLOBAL = ("-depth", "-maxdepth", "-mindepth", "-mount", "-xdev")
_TOUCH = 'true 2>/dev/null >>"$0" || true'
_MARK = "\x1f"
"""Encloses a real time in the output of ``find``."""


def _format_time(code: str, moment: int) -> str:
    """Format a time as find's directive ``%T<code>`` does. An empty code stands for ``%t``."""
    seconds, fraction = divmod(moment, _SECOND)
    forms = {"@": f"{seconds}.N", "+": "%F+%T.N", "S": "%S.N", "T": "%T.N", "X": "%X.N", "": "%a %b %e %T.N %Y"}
    return time.strftime(forms.get(code, f"%{code}").replace(".N", f".{fraction:09}0"), time.localtime(seconds))


def _as_date(stamp: int) -> str:
    return f"@{stamp // _SECOND}.{stamp % _SECOND:09}"


def _read_birth_time(path: str, *, follows_links: bool) -> int:
    """The stamp of a file's creation, which Python does not show on Linux; 0 if it is unknown."""
    command = ["stat"]
    if follows_links:
        command.append("-L")
    command += ["--format=%.9W", "--", path]
    done = subprocess.run(command, executable=find_real_command("stat"), capture_output=True, check=False)
    return int(re.sub(rb"\D", b"", done.stdout) or 0)


def _fill_in_times(form: str, path: str, converter: Converter, *, follows_links: bool) -> str:
    """Replace the times in a format of ``stat``."""
    try:
        found = os.stat(path, follow_symlinks=follows_links)
    except OSError:
        return form
    stamps = {"x": found.st_atime_ns, "y": found.st_mtime_ns, "z": found.st_ctime_ns}
    if any(match[3] in "Ww" for match in re.finditer(_STAT_TIME, form)):
        stamps["w"] = _read_birth_time(path, follows_links=follows_links)

    def fill_in(match: re.Match[str]) -> str:
        width, digits, code = match.groups()
        if code == "%" or (code in "Ww" and not stamps["w"]):
            return match[0]
        seconds, fraction = divmod(converter.to_virtual(stamps[code.lower()]), _SECOND)
        if code.islower():
            date = time.strftime(f"%F %T.{fraction:09} %z", time.localtime(seconds))
            return f"%{width}{digits or ''}s" % date
        decimals = f".{fraction:09}"[: 1 + int(digits[1:] or 9)].rstrip(".") if digits else ""
        return f"%{width}s" % f"{seconds}{decimals}"

    return re.sub(_STAT_TIME, fill_in, form)


def _run_stat(arguments: list[str], converter: Converter) -> NoReturn:
    pairs, paths = getopt.gnu_getopt(arguments, "Lc:", ["dereference", "format=", "printf="])
    links = [name for name, _ in pairs if name in ("-L", "--dereference")]
    forms = [(name, value) for name, value in pairs if name not in links]
    if not forms or not paths or not re.search(_STAT_TIME, forms[-1][1]):
        run_real_command("stat", arguments)
    (option, form), status = forms[-1], 0
    for path in paths:
        words = [*links, option, _fill_in_times(form, path, converter, follows_links=bool(links)), "--", path]
        status |= subprocess.call(["stat", *words], executable=find_real_command("stat"))
    sys.exit(status)


def _newer_test(letter: str, moment: int, converter: Converter) -> list[str]:
    """The equivalent of ``-newermt``, for each kind of stamp that ``FileTimes.to_virtual`` knows."""
    name, stamp = f"-newer{letter}t", converter.to_real(moment)
    second, alternatives = stamp - stamp % _SECOND, []
    if (last := converter.last_virtual_stamp) is not None and moment < last < stamp:
        alternatives += ["-o", name, _as_date(moment), "!", name, _as_date(last)]
    if converter.is_ambiguous(second):
        mark = ["-exec", "/bin/sh", "-c", _TOUCH, following.guessed_stamps(converter.directory), ";"]
        alternatives += ["-o", name, _as_date(second - 1), "!", name, _as_date(second), *mark]
    return ["(", name, _as_date(stamp), *alternatives, ")"] if alternatives else [name, _as_date(stamp)]


def _parse_limit(text: str, now: int) -> int:
    """Parse the date of ``-newermt``. Raises ValueError.

    A script notes the time, writes files, and looks for the newer ones, all while the clock stands still. So these
    files are newer than the present time if it is spelled out, but not newer than "now". With a fraction, `date` is
    slightly ahead of the clock.
    """
    moment = parse_date(text, now)
    if 0 <= moment - now < _AHEAD and parse_date(text, now + _SECOND) == moment:
        return now - 1
    return moment


def _with_default_action(words: list[str]) -> list[str]:
    """Add the ``-print`` that find leaves out because of our ``-exec``."""
    # Options such as -maxdepth belong in front of the parenthesis.
    tests = (index for index, word in enumerate(words) if re.fullmatch("[(!]|-[a-z].*", word) and word not in _GLOBAL)
    start = next(tests)
    return [*words[:start], "(", *words[start:], ")", "-print"]


def _age_test(letter: str, unit: str, value: str, origin: int, converter: Converter) -> list[str]:
    """The equivalent of a test such as ``-mmin +10``. find rounds ages up to minutes, but down to days."""

    def is_younger_than(count: float) -> list[str]:
        return _newer_test(letter, origin - int(count * _UNITS[unit]), converter)

    count = abs(float(value))
    upper = count + (unit == "time")
    if value.startswith("-"):
        return is_younger_than(count)
    if value.startswith("+"):
        return ["(", "!", *is_younger_than(upper), ")"]
    return ["(", *is_younger_than(upper), "!", *is_younger_than(upper - 1), ")"]


def _run_find(arguments: list[str], converter: Converter) -> NoReturn:
    words, rest, origin = [], list(arguments), converter.now + _AHEAD
    while rest:
        word = rest.pop(0)
        match = re.fullmatch("-([acm])(min|time)", word)
        if match and rest and re.fullmatch(r"[-+]?\d+(\.\d+)?", rest[0]):
            words += _age_test(match[1], match[2], rest.pop(0), origin, converter)
        elif word == "-daystart":
            # The tests that follow measure ages from the end of today.
            today, seconds = time.localtime(converter.now // _SECOND), converter.now // _SECOND
            origin = (seconds - today.tm_hour * 3600 - today.tm_min * 60 - today.tm_sec) * _SECOND + _UNITS["time"]
            # A file that was written at the instant of midnight is of today.
            origin -= 1
            words.append(word)
        elif re.fullmatch("-newer[acm]t", word) and rest:
            words += _newer_test(word[-2], _parse_limit(rest.pop(0), converter.now), converter)
        elif word == "-printf" and rest:
            words += [word, re.sub(_FIND_TIME, _mark_time, rest.pop(0))]
        else:
            words.append(word)
    if _TOUCH in words and not any(re.fullmatch(_ACTION, word) for word in arguments):
        words = _with_default_action(words)
    if not any(_MARK in word for word in words):
        run_real_command("find", words)

    def fill_in(match: re.Match[str]) -> str:
        moment = converter.to_virtual(int(match[3]) * _SECOND + int(match[4]))
        return f"%{match[1]}s" % _format_time(match[2], moment)

    done = subprocess.run(["find", *words], executable=find_real_command("find"), stdout=subprocess.PIPE, check=False)
    marked = rf"{_MARK}([-.\d]*),(.?),(-?\d+)\.(\d{{9}})\d*{_MARK}"
    sys.stdout.buffer.write(os.fsencode(re.sub(marked, fill_in, os.fsdecode(done.stdout))))
    sys.exit(done.returncode)


def _mark_time(match: re.Match[str]) -> str:
    width, directive = match.groups()
    return match[0] if directive == "%" else f"{_MARK}{width},{directive[1:]},%{directive[0].upper()}@{_MARK}"


def _run_touch(arguments: list[str], converter: Converter) -> NoReturn:
    flags = ["date=", "no-create", "no-dereference", "reference=", "time="]
    pairs, paths = getopt.gnu_getopt(arguments, "acd:fhmr:t:", flags)
    given = {name[:3].lstrip("-"): value for name, value in pairs if name in _TOUCH_TIMES}
    if "t" in given:
        given["d"] = _date_of_digits(given["t"], converter.now)
    if "d" not in given or {"r", "t"} <= given.keys():
        run_real_command("touch", arguments)
    now = converter.to_virtual(os.stat(given["r"]).st_mtime_ns) if "r" in given else converter.now
    stamp = converter.make_stamp(parse_date(given["d"], now), paths)
    options = other_options(pairs, _TOUCH_TIMES)
    run_real_command("touch", [*options, "-d", _as_date(stamp), "--", *paths])


def _date_of_digits(text: str, now: int) -> str:
    """Convert the argument of ``touch -t``. Raises ValueError."""
    match = re.fullmatch(r"(\d\d|\d{4})?(\d\d)(\d\d)(\d\d)(\d\d)(?:\.(\d\d))?", text)
    if match is None:
        raise ValueError(text)
    year, month, day, hour, minute, second = match.groups()
    return f"{year or time.localtime(now // _SECOND).tm_year}-{month}-{day} {hour}:{minute}:{second or 0}"


def main(name: str, arguments: list[str]) -> NoReturn:
    """Run the system's command. Only the options of the GNU commands are converted."""
    if name == "find" and "PYTEST_FLUX_ENVIRON" in os.environ:
        # The shell part has removed this variable if no time needs converting.
        is_plain = clock_socket.VARIABLE not in os.environ
        environ = original_environ()
        os.environb.clear()
        os.environb.update(environ)
        if is_plain:
            run_real_command(name, arguments)
    # Without a clock, and for arguments that we do not understand, the system's command has the answer.
    with suppress(LookupError, ValueError, FileNotFoundError, getopt.GetoptError):
        if sys.platform != "darwin":
            {"stat": _run_stat, "find": _run_find, "touch": _run_touch}[name](arguments, Converter())
    run_real_command(name, arguments)
