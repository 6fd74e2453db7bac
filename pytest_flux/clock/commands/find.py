"""find(1) with the times of files in virtual time, except for those of ``clock/following/protected_files.py``."""

from __future__ import annotations

import errno
import re
import sys
from typing import NoReturn

from pytest_flux.clock.commands.common import run_real_command
from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.commands.find_arguments import ACTION, AGE_TEST, DATE_TEST, Search
from pytest_flux.clock.commands.find_protection import Protection
from pytest_flux.clock.commands.marked_times import MARK, mark, run_and_fill_in
from pytest_flux.clock.commands.parsing import as_date, is_literal, parse_date
from pytest_flux.clock.commands.recorded_dates import recorded_date
from pytest_flux.clock.following.file_times import YEAR
from pytest_flux.environment import following
from pytest_flux.system.unpatched import time

_AHEAD = SECOND // 10
"""Files are slightly ahead of the clock. After ``sleep 2d``, they must still be a full two days old."""

_UNITS = {"min": 60 * SECOND, "time": 86400 * SECOND}

_TIME = r"%(-?\d*(?:\.\d+)?)(%|[act]|[ACT].)"
_GLOBAL = ("-depth", "-maxdepth", "-mindepth", "-mount", "-xdev")
_TOUCH = 'true 2>/dev/null >>"$0" || true'


def run(arguments: list[str], converter: Converter) -> NoReturn:
    """Run the system's command with tests for the real stamps."""
    search, terms, origin = Search(arguments), [], converter.now + _AHEAD
    protection = Protection(search, converter)
    for term in search.terms:
        match = re.fullmatch(AGE_TEST, term[0])
        if match and re.fullmatch(r"[-+]?(\d+\.?\d*|\.\d+)", term[1]):
            terms.append(protection.choose(term, _age_test(match[1], match[2], term[1], origin, converter)))
        elif term == ["-daystart"]:
            # The tests that follow measure ages from the end of today.
            today, seconds = time.localtime(converter.now // SECOND), converter.now // SECOND
            origin = (seconds - today.tm_hour * 3600 - today.tm_min * 60 - today.tm_sec) * SECOND + _UNITS["time"]
            # A file that was written at the instant of midnight is of today.
            origin -= 1
            terms.append(term)
        elif re.fullmatch(DATE_TEST, term[0]):
            terms.append(_date_test(term[0], term[1], protection, converter))
        elif term[0] == "-printf":
            terms.append(["-printf", re.sub(_TIME, _mark_time, term[1])])
        else:
            terms.append(term)
    _run_with(_with_default_action(terms, search), search, converter)


def run_in_real_time(arguments: list[str], converter: Converter) -> NoReturn:
    """Run the system's command outside jobs, and convert only the dates that a job may have recorded."""
    search = Search(arguments)
    protection = Protection(search, converter)
    terms: list[list[str]] = []
    for term in search.terms:
        if not re.fullmatch(DATE_TEST, term[0]) or (moment := recorded_date(term[1], converter)) is None:
            terms.append(term)
            continue
        test = [term[0], as_date(converter.to_real(moment))]
        if _ends_with_negation(terms):
            # This looks for old files. After a jump, all of the user's files are older than a job's "an hour ago".
            test = protection.choose([term[0], as_date(converter.real - (converter.now - moment))], test)
        terms.append(test)
    _run_with(terms, search, converter)


def _run_with(terms: list[list[str]], search: Search, converter: Converter) -> NoReturn:
    """Run the system's command with another expression."""
    words = search.with_terms(terms)
    try:
        if not any(MARK in word for word in words):
            run_real_command("find", words)
        run_and_fill_in(
            "find", words, lambda size, code, stamp, _: _format_time(size, code, converter.to_virtual(stamp))
        )
    except OSError as error:
        if error.errno != errno.E2BIG:
            raise
        sys.exit("find: pytest-flux cannot tell so many files of the test from older ones; search fewer directories")


def _ends_with_negation(terms: list[list[str]]) -> bool:
    return [term for term in terms if term != ["("]][-1:] in ([["!"]], [["-not"]])


def _date_test(word: str, text: str, protection: Protection, converter: Converter) -> list[str]:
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
    return protection.choose([word, text], virtual)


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


def _with_default_action(terms: list[list[str]], search: Search) -> list[list[str]]:
    """Add the ``-print`` that find leaves out if we have added an ``-exec`` to the user's ``search``."""
    if search.has(ACTION) or not any("-exec" in term for term in terms):
        return terms
    # Options such as -maxdepth belong in front of the parenthesis.
    start = next(index for index, term in enumerate(terms) if term[0] not in _GLOBAL)
    return [*terms[:start], ["("], *terms[start:], [")"], ["-print"]]


def _mark_time(match: re.Match[str]) -> str:
    size, directive = match.groups()
    return match[0] if directive == "%" else mark(size, directive[1:], f"%{directive[0].upper()}@")


def _format_time(size: str, code: str, moment: int) -> str:
    """Format a time as the directive ``%<size>T<code>`` does. An empty code stands for ``%t``."""
    seconds, fraction = divmod(moment, SECOND)
    forms = {"@": f"{seconds}.N", "+": "%F+%T.N", "S": "%S.N", "T": "%T.N", "X": "%X.N", "": "%a %b %e %T.N %Y"}
    form = forms.get(code, f"%{code}").replace(".N", f".{fraction:09}0")
    return f"%{size}s" % time.strftime(form, time.localtime(seconds))
