"""find(1) with the times of files in virtual time, except for those of ``clock/following/protected_files.py``."""

from __future__ import annotations

import re
from typing import NoReturn

from pytest_flux.clock.commands.common import run_real_command
from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.commands.date import as_date, is_literal, parse_date
from pytest_flux.clock.commands.find_protection import choose, protection_test
from pytest_flux.clock.commands.marked_times import MARK, mark, run_and_fill_in
from pytest_flux.clock.following.file_times import YEAR
from pytest_flux.environment import following
from pytest_flux.system.unpatched import time

_AHEAD = SECOND // 10
"""Files are slightly ahead of the clock. After ``sleep 2d``, they must still be a full two days old."""

_UNITS = {"min": 60 * SECOND, "time": 86400 * SECOND}

_TIME = r"%(-?\d*(?:\.\d+)?)(%|[act]|[ACT].)"
_DATE_TEST = "-newer[acm]t"
_COMMAND = "-(exec|ok)(dir)?"
_ACTION = f"-(f?print[0f]?|f?ls|delete)|{_COMMAND}"
_GLOBAL = ("-depth", "-maxdepth", "-mindepth", "-mount", "-xdev")
_TOUCH = 'true 2>/dev/null >>"$0" || true'


def run(arguments: list[str], converter: Converter) -> NoReturn:
    """Run the system's command with tests for the real stamps."""
    words, rest, origin = [], list(arguments), converter.now + _AHEAD
    protected = protection_test(arguments, converter)
    while rest:
        word = rest.pop(0)
        match = re.fullmatch("-([acm])(min|time)", word)
        if match and rest and re.fullmatch(r"[-+]?(\d+\.?\d*|\.\d+)", rest[0]):
            virtual = _age_test(match[1], match[2], rest[0], origin, converter)
            words += choose(protected, [word, rest.pop(0)], virtual)
        elif re.fullmatch(_COMMAND, word):
            words += [word, *_pop_command(rest)]
        elif word == "-daystart":
            # The tests that follow measure ages from the end of today.
            today, seconds = time.localtime(converter.now // SECOND), converter.now // SECOND
            origin = (seconds - today.tm_hour * 3600 - today.tm_min * 60 - today.tm_sec) * SECOND + _UNITS["time"]
            # A file that was written at the instant of midnight is of today.
            origin -= 1
            words.append(word)
        elif re.fullmatch(_DATE_TEST, word) and rest:
            words += _date_test(word, rest.pop(0), protected, converter)
        elif word == "-printf" and rest:
            words += [word, re.sub(_TIME, _mark_time, rest.pop(0))]
        else:
            words.append(word)
    words = _with_default_action(words, arguments)
    if not any(MARK in word for word in words):
        run_real_command("find", words)
    run_and_fill_in("find", words, lambda size, code, stamp: _format_time(size, code, converter.to_virtual(stamp)))


def run_with_real_dates(arguments: list[str]) -> NoReturn:
    """Run the system's command under ``FluxInstance.run()``, where files have real times but ``date`` does not."""
    from pytest_flux.clock.commands.dates_under_run import DatesUnderRun

    words: list[str] = []
    rest, dates = list(arguments), DatesUnderRun()
    while rest:
        word = rest.pop(0)
        if re.fullmatch(_COMMAND, word):
            words += [word, *_pop_command(rest)]
        elif re.fullmatch(_DATE_TEST, word) and rest:
            moment = dates.parse(text := rest.pop(0))
            if moment is None:
                words += [word, text]
                continue
            test = [word, as_date(dates.when_passed(moment))]
            if dates.has_jumped and _ends_with_negation(words):
                # This looks for old files. After a jump, all of the user's files are older than "an hour ago".
                protected = protection_test(arguments, dates.converter)
                test = choose(protected, [word, as_date(dates.with_same_age(moment))], test)
            words += test
        else:
            words.append(word)
    run_real_command("find", _with_default_action(words, arguments))


def _pop_command(rest: list[str]) -> list[str]:
    """Remove and return the command of an action such as ``-exec``. Its words are not tests of this find."""
    command: list[str] = []
    while rest and command[-1:] != [";"] and command[-2:] != ["{}", "+"]:
        command.append(rest.pop(0))
    return command


def _ends_with_negation(words: list[str]) -> bool:
    return [word for word in words if word != "("][-1:] in (["!"], ["-not"])


def _date_test(word: str, text: str, protected: list[str], converter: Converter) -> list[str]:
    """The equivalent of a test such as ``-newermt yesterday``. Raises ValueError."""
    moment = parse_date(text, converter.now)
    is_fixed = is_literal(text, moment, converter.now)
    if is_fixed and converter.is_real_date(moment):
        return [word, text]
    if is_fixed and 0 <= moment - converter.now < _AHEAD:
        # A script notes the time, writes files, and looks for the newer ones, all while the clock stands still. So
        # these files are newer than the present time if it is spelled out, but not newer than "now". With a fraction,
        # `date` is slightly ahead of the clock.
        moment = converter.now - 1
    virtual = _newer_test(word[-2], moment, converter)
    # A literal date may come from the clock. But one in its distant future would make every protected file old.
    if is_fixed and moment < converter.now + YEAR:
        return virtual
    return choose(protected, [word, text], virtual)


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


def _newer_test(letter: str, moment: int, converter: Converter) -> list[str]:
    """The equivalent of ``-newermt``, for each kind of stamp that ``FileTimes.to_virtual`` knows."""
    name, stamp = f"-newer{letter}t", converter.to_real(moment)
    second, alternatives = stamp - stamp % SECOND, []
    if (last := converter.last_virtual_stamp) is not None and moment < last < stamp:
        alternatives += ["-o", name, as_date(moment), "!", name, as_date(last)]
    if converter.is_ambiguous(second):
        note_guess = ["-exec", "/bin/sh", "-c", _TOUCH, following.guessed_stamps(converter.directory), ";"]
        alternatives += ["-o", name, as_date(second - 1), "!", name, as_date(second), *note_guess]
    return ["(", name, as_date(stamp), *alternatives, ")"] if alternatives else [name, as_date(stamp)]


def _with_default_action(words: list[str], arguments: list[str]) -> list[str]:
    """Add the ``-print`` that find leaves out if we have added an ``-exec`` to the user's ``arguments``."""
    if "-exec" not in words or any(re.fullmatch(_ACTION, word) for word in arguments):
        return words
    # Options such as -maxdepth belong in front of the parenthesis.
    tests = (index for index, word in enumerate(words) if re.fullmatch("[(!]|-[a-z].*", word) and word not in _GLOBAL)
    start = next(tests)
    return [*words[:start], "(", *words[start:], ")", "-print"]


def _mark_time(match: re.Match[str]) -> str:
    size, directive = match.groups()
    return match[0] if directive == "%" else mark(size, directive[1:], f"%{directive[0].upper()}@")


def _format_time(size: str, code: str, moment: int) -> str:
    """Format a time as the directive ``%<size>T<code>`` does. An empty code stands for ``%t``."""
    seconds, fraction = divmod(moment, SECOND)
    forms = {"@": f"{seconds}.N", "+": "%F+%T.N", "S": "%S.N", "T": "%T.N", "X": "%X.N", "": "%a %b %e %T.N %Y"}
    form = forms.get(code, f"%{code}").replace(".N", f".{fraction:09}0")
    return f"%{size}s" % time.strftime(form, time.localtime(seconds))
