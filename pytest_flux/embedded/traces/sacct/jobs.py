"""Convert the rows of sacct to jobs."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import tzinfo

from pytest_flux.embedded.traces.job import SHORTEST, TraceJob
from pytest_flux.embedded.traces.sacct.columns import NODES, PROCESSORS, TRES, parse_header
from pytest_flux.embedded.traces.sacct.local_time import LocalTime
from pytest_flux.embedded.traces.sacct.overlap import Overlap
from pytest_flux.embedded.traces.sacct.rows import Aligner, Row
from pytest_flux.protocol.errors import ProtocolError

_NO_DATE = ("Unknown", "None", "")
_UNITS = "KMGTP"
"""Slurm's suffixes. Each is 1024 times the previous one, even for numbers of nodes."""
_DURATION = re.compile(r"(?:(?:(?:([0-9]+)-)?([0-9]+):)?([0-9]+):)?([0-9]+(?:\.[0-9]+)?)")
_may_be_header = re.compile("submit|job.?id", re.IGNORECASE).search
_is_command = re.compile(r"(?:^|[$#%>] *)sacct +-").search

_INTEGER = "an integer"
_TIME = "a duration such as 1-02:03:04"
_DATE = "a date such as 2024-01-31T10:00:00 (unset SLURM_TIME_FORMAT)"


def parse_sacct(lines: Iterable[str], timezone: tzinfo | None = None) -> Iterator[TraceJob]:
    """The jobs in the output of ``sacct --parsable2``. Dates are in ``timezone``, by default the local one."""
    dates, repeated_dates = LocalTime(timezone), LocalTime(timezone)
    overlap = Overlap()
    jobs = steps = 0
    try:
        for row in _rows(lines):
            if row is None:
                overlap.begin_export()
                continue
            name = row.values.get("JobID", row.values.get("JobIDRaw", ""))
            is_step = "." in name
            jobs, steps = jobs + (not is_step), steps + is_step
            if is_step or row.values["Submit"] in _NO_DATE:
                continue
            if overlap.is_repeated(name, row):
                # The order of rows decides between ambiguous local times, so a repeated row must not count for it.
                with suppress(ProtocolError):
                    overlap.update(row, _job(name, row.values, repeated_dates))
                continue
            try:
                job = _job(name, row.values, dates)
            except ProtocolError as error:
                raise ProtocolError(f"line {row.line} of sacct is malformed: {error}") from None
            if job.runtime > 0 and job.processors > 0:
                yield from overlap.add(row, job)
    except ProtocolError:
        # A caller that wants only the first jobs never gets to the error.
        yield from overlap.release()
        raise
    yield from overlap.release()
    if steps and not jobs:
        raise ProtocolError("sacct: every JobID contains a dot, like that of a job step; were they saved as floats?")


def _rows(lines: Iterable[str]) -> Iterator[Row | None]:
    """The rows of one or several concatenated dumps. None marks the start of a dump."""
    aligner: Aligner | None = None
    command: tuple[int, str] | None = None
    first = ""
    for number, line in enumerate(lines, 1):
        # Concatenated files may each start with a byte order mark.
        line = line.rstrip("\r\n").removeprefix("\ufeff")
        first = first or line.strip()
        header = parse_header(line) if _may_be_header(line) else None
        if header is not None:
            if header.delimiter == " ":
                raise ProtocolError(
                    "sacct: fixed-width output cannot be read; export with --parsable2", line[:80].strip()
                )
            try:
                header.check()
            except ProtocolError as error:
                raise ProtocolError(f"line {number} of sacct: {error}") from None
            if aligner is not None:
                yield from aligner.finish()
            aligner, command = Aligner(header), None
            yield None
        elif aligner is not None:
            # A command line is part of a row's text, unless a header follows.
            if command is not None:
                yield from aligner.add(*command)
            command = (number, line) if "sacct" in line and _is_command(line) else None
            if command is None:
                yield from aligner.add(number, line)
    if aligner is None:
        fix = "export without --noheader, or add a first line such as JobID|Submit|Elapsed|NCPUS"
        raise ProtocolError(f"sacct: no header line with column names; {fix}", first[:80])
    if command is not None:
        yield from aligner.add(*command)
    yield from aligner.finish()


def _job(name: str, row: dict[str, str], dates: LocalTime) -> TraceJob:
    submit = _read(row, "Submit", dates.submit, _DATE)
    runtime = _runtime(row, submit, dates)
    if runtime == 0 and row.get("State", "").upper().startswith(("COMPLETED", "FAILED")):
        runtime = SHORTEST
    limit = _read(row, "TimelimitRaw", _minutes, _INTEGER) or _read(row, "Timelimit", _duration, _TIME)
    if not limit and "UNLIMITED" not in (row.get(name, "").upper() for name in ("TimelimitRaw", "Timelimit")):
        limit = runtime
    processors = _amount(row, PROCESSORS, "cpu")
    if runtime > SHORTEST and not processors and not any(row.get(name) for name in PROCESSORS):
        raise ProtocolError("the number of CPUs is missing")
    nodes = _amount(row, NODES, "node")
    return TraceJob(
        name, submit, runtime, processors, limit, row.get("User", ""), nodes, queue=row.get("Partition", "")
    )


def _runtime(row: dict[str, str], submit: float, dates: LocalTime) -> float:
    if row.get("ElapsedRaw"):
        return _read(row, "ElapsedRaw", _integer, _INTEGER)
    if row.get("Elapsed"):
        return _read(row, "Elapsed", _duration, _TIME)
    if "Start" not in row or "End" not in row:
        raise ProtocolError("Elapsed is missing")
    if row["Start"] in _NO_DATE or row["End"] in _NO_DATE:
        return 0.0
    start = _read(row, "Start", lambda text: dates.after(text, submit), _DATE)
    end = _read(row, "End", lambda text: dates.after(text, start), _DATE)
    if end < start:
        raise ProtocolError(f"End ({row['End']}) is before Start ({row['Start']}); is the time zone right?")
    return max(end - start - _read(row, "Suspended", _duration, _TIME), 0.0)


def _amount(row: dict[str, str], columns: Iterable[str], resource: str) -> int:
    """The first count that is not zero in ``columns``, or else in the TRES columns."""
    for column in columns:
        if count := _read(row, column, _count, _INTEGER):
            return count

    def from_tres(text: str) -> int:
        return _count(dict(item.partition("=")[::2] for item in text.split(",")).get(resource, ""))

    expected = f"a list such as {resource}=4,mem=8G"
    return next((count for column in TRES if (count := _read(row, column, from_tres, expected))), 0)


def _read[T](row: dict[str, str], column: str, convert: Callable[[str], T], expected: str) -> T:
    """Convert a value. A missing column counts as empty."""
    text = row.get(column, "")
    try:
        return convert(text)
    except ValueError, OverflowError, OSError:
        raise ProtocolError(f"{column} is {text[:40]!r}: expected {expected}") from None


def _duration(text: str) -> float:
    """``[[[DAYS-]HOURS:]MINUTES:]SECONDS[.FRACTION]`` in seconds; 0 for a word such as UNLIMITED."""
    if _is_word(text):
        return 0.0
    match = _DURATION.fullmatch(text)
    if match is None or (match[3] is None and "." in text):
        raise ValueError(text)
    days, hours, minutes, seconds = (float(part or 0) for part in match.groups())
    return days * 86400 + hours * 3600 + minutes * 60 + seconds


def _is_word(text: str) -> bool:
    return not text or text[0].isalpha()


def _integer(text: str) -> float:
    """0 for an empty string. Rejects ``1.024``, which may mean one or a thousand."""
    digits = text.removesuffix(".0")
    if text and not (digits.isascii() and digits.isdecimal()):
        raise ValueError(text)
    return float(digits or 0)


def _minutes(text: str) -> float:
    return 0.0 if _is_word(text) else _integer(text) * 60


def _count(text: str) -> int:
    """A number such as ``1536`` or ``1.50K``; 0 for an empty string."""
    power = _UNITS.find(text[-1]) + 1 if text else 0
    return round(math.ldexp(float(text[:-1]), 10 * power) if power else _integer(text))
