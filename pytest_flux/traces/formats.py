"""Traces of jobs that clusters have run: Standard Workload Format, Slurm's sacct, and Flux's own job lists.

SWF (version 2.2, Feitelson's Parallel Workloads Archive) has one job a line: 18 numbers with blanks between them, -1
for what is not known; some files lack the last columns. Comments begin with a semicolon. ``sacct --parsable2`` prints
a header, and columns separated by ``|`` or by the ``--delimiter``; its user chooses the columns. Flux's own list is
what ``flux jobs --json`` or ``job-list`` gives, one object a line or in one array ``jobs``.

Jobs that cannot be replayed are left out: those that never started or ran on no processors. SWF's lines for parts of
a job (status 2 to 4) are left out, too, because the whole job has its own line. A run time of 0 means less than half
a second. SWF can say that a job depends on another (columns 17 and 18). This dependency is ignored: each job is
submitted at its recorded time.

If a trace has the numbers of requested and of allocated processors, the number of requested ones is used, because a
scheduler sees requests. AccaSim and PYSS do the same. If a job has no known limit, its run time is used as limit, as
in other simulators: backfill needs limits. ``nodes`` is the number of allocated nodes: Slurm's ``ReqNodes`` is only a
minimum.

The times in a ``TraceJob`` are in seconds. Jobs of Flux's lists are sorted by submission; all others keep the order
of the trace.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable, Iterator

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.traces.job import SHORTEST, TraceJob, checked

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, TypeVar

    T = TypeVar("T")

FORMATS = ("swf", "sacct", "flux")

# Number of columns in SWF, and how many of them a job needs to be replayed.
_COLUMNS, _NEEDED = 18, 5
_SWF = {
    2: "submit time",
    4: "run time",
    5: "number of allocated processors",
    8: "requested number of processors",
    9: "requested time",
    11: "status",
    18: "think time from preceding job",
}
"""The columns of SWF that are read as numbers."""
_SWF_OF_ALL = (2, 4, 5, 8, 9, 11)
"""Those that are read for each job. The think time is read only if there is a preceding job."""
_SWF_PROCESSORS = (5, 8)
_PARTIAL = (2, 3, 4)
_NO_JOB = ("-1", "0")
_HAS_RUN = (0, 1)
"""SWF's status of jobs that failed or completed. If such a job has run time 0, it was short, but it did run."""
# sacct's names for the numbers of processors and of nodes, in order of preference.
_PROCESSORS = ("ReqCPUS", "NCPUS", "AllocCPUS")
_NODES = ("NNodes", "AllocNodes", "ReqNodes")
_UNITS = "KMGTP"
"""Slurm's suffixes of numbers. Each is 1024 times the previous one, also for numbers of nodes."""

_COLUMN_NAMES = {
    name.lower(): name
    for name in (
        *("JobID", "JobName", "User", "Partition", "State", "Submit"),
        *("Elapsed", "ElapsedRaw", "Timelimit", "TimelimitRaw", *_PROCESSORS, *_NODES),
    )
}
_HEADER = "jobid"

_NO_DATE = ("Unknown", "None", "")


def parse_trace(lines: Iterable[str], kind: str) -> Iterator[TraceJob]:
    """The jobs of a trace of one of the ``FORMATS``. Raises ProtocolError, with the line, if it is malformed."""
    parsers = {"swf": parse_swf, "sacct": parse_sacct, "flux": parse_flux}
    if kind not in parsers:
        raise ProtocolError(f"format of a trace: {kind!r}: one of {', '.join(FORMATS)} is expected")
    return parsers[kind](lines)


def guess_format(begin: str) -> str:
    """Guess the format of a trace from its first lines."""
    if begin.lstrip().startswith(("{", "[")):
        return "flux"
    lines = [line for line in begin.splitlines() if not line.startswith(";")]
    return "sacct" if any("|" in line or _HEADER in _plain(line) for line in lines) else "swf"


def _plain(name: str) -> str:
    """Normalize the name of a column: lower case, without the spaces and underscores that other programs add."""
    return name.lower().replace(" ", "").replace("_", "")


def parse_swf(lines: Iterable[str]) -> Iterator[TraceJob]:
    """The jobs of a trace in Standard Workload Format."""
    for number, line in enumerate(lines, 1):
        words = line.partition(";")[0].split()
        if not words:
            continue
        if len(words) < _NEEDED:
            raise ProtocolError(f"line {number}: 18 numbers are expected, at least {_NEEDED}", line[:80].strip())
        words += ["-1"] * (_COLUMNS - len(words))
        submit, runtime, allocated, requested, limit, status = [
            _swf_number(words, column, number) for column in _SWF_OF_ALL
        ]
        if runtime == 0 and status in _HAS_RUN:
            runtime = SHORTEST
        processors = requested if requested > 0 else allocated
        if runtime > 0 and processors > 0 and submit >= 0 and status not in _PARTIAL:
            user, queue = (word if word != "-1" else "" for word in (words[11], words[14]))
            after, think = "", -1.0
            if words[16] not in _NO_JOB:
                after, think = words[16], _swf_number(words, 18, number)
            limit = limit if limit > 0 else runtime
            job = TraceJob(words[0], submit, runtime, int(processors), limit, user, 0, after, think, queue)
            yield checked(job, number)


def _swf_number(words: list[str], column: int, number: int) -> float:
    word = words[column - 1]
    try:
        value = _number(word)
        if column in _SWF_PROCESSORS and not value.is_integer():
            raise ValueError(word)
        return value
    except ValueError:
        text = f"line {number}: the {_SWF[column]} (column {column}) is {word[:40]!r}: a number is expected"
        raise ProtocolError(text) from None


def _number(text: str) -> float:
    """Parse a finite number. Raises ValueError for infinity, NaN and other text."""
    value = float(text)
    if not math.isfinite(value):
        raise ValueError(text)
    return value


def parse_sacct(lines: Iterable[str]) -> Iterator[TraceJob]:
    """The jobs in the output of ``sacct --parsable2``.

    It needs the columns JobID, Submit, NCPUS (or AllocCPUS, ReqCPUS), and Elapsed or ElapsedRaw.
    """
    remaining = enumerate(lines, 1)
    header, delimiter = _find_header(remaining)
    jobs = steps = 0
    for number, line in remaining:
        words = _split_row(line, delimiter, len(header))
        if not any(words):
            # Skip an empty row. Spreadsheets write such a row as delimiters only.
            continue
        row = dict(zip(header, _fit(words, header, delimiter, number), strict=False))
        # The id of a job step has a dot, that of a job has none.
        is_step = "." in row["JobID"]
        jobs, steps = jobs + (not is_step), steps + is_step
        if is_step or row["Submit"] in _NO_DATE:
            continue
        try:
            job = _from_row(row)
        except ProtocolError as error:
            raise ProtocolError(f"line {number} of sacct is malformed: {error}") from None
        if job.runtime > 0 and job.processors > 0:
            yield checked(job, number)
    if steps and not jobs:
        raise ProtocolError("sacct: each JobID has a dot, as only those of steps have: did a program round them?")


def _find_header(lines: Iterable[tuple[int, str]]) -> tuple[list[str], str]:
    """Find the names of the columns, and the delimiter. Skip the lines above, such as a title."""
    first = ""
    for _, line in lines:
        first = first or line.strip()
        if _HEADER not in _plain(line):
            continue
        # The delimiter is the first character that cannot be part of a column's name.
        delimiter = next((mark for mark in line.strip(" \n") if not mark.isalnum() and mark not in '"_ '), "")
        if not delimiter:
            raise ProtocolError("sacct: only its output with --parsable2 can be read", line[:80].strip())
        header = [_COLUMN_NAMES.get(_plain(word), word) for word in _split_row(line, delimiter)]
        missing = [name for name in ("JobID", "Submit") if name not in header]
        if not set(_PROCESSORS) & set(header):
            missing.append("NCPUS")
        if missing or not {"Elapsed", "ElapsedRaw"} & set(header):
            raise ProtocolError(f"sacct: no column {', '.join(missing) or 'Elapsed'}", line[:80].strip())
        return header, delimiter
    raise ProtocolError("sacct: no line with the names of columns, such as JobID", first[:80])


def _split_row(line: str, delimiter: str, count: int = 0) -> list[str]:
    """Split a line into columns: by CSV's quoting rules if that gives ``count`` columns, else as sacct writes it."""
    line = line.rstrip("\n")
    words = [word.strip() for word in line.split(delimiter)]
    if len(words) > count > 0:
        # Slurm writes lists in brackets, such as the job 7_[1,3] or the nodes n[1,3]. A comma within brackets does
        # not separate columns.
        hidden = re.sub(r"\[[^\[\]]*\]", lambda found: found[0].replace(delimiter, "\0"), line)
        whole = [word.strip().replace("\0", delimiter) for word in hidden.split(delimiter)]
        words = whole if len(whole) == count else words
    if '"' in line:
        import csv

        try:
            (unquoted,) = csv.reader([line], delimiter=delimiter, skipinitialspace=True, strict=True)
        except csv.Error:
            # The line is not CSV. sacct does not quote columns, so a quote in its output is an ordinary character.
            return words
        if count in (0, len(unquoted)):
            return [word.strip() for word in unquoted]
    return words


def _fit(words: list[str], header: list[str], delimiter: str, number: int) -> list[str]:
    """Match the words of a row to the columns. If there are too many, the job's name contains delimiters."""
    surplus = len(words) - len(header)
    # Do not guess if the delimiter is a comma: a surplus comma may also belong to a number, such as 1,024.
    if surplus > 0 and "JobName" in header and delimiter != ",":
        place = header.index("JobName")
        return [*words[:place], delimiter.join(words[place : place + surplus + 1]), *words[place + surplus + 1 :]]
    if surplus < 0 or any(words[len(header) :]):
        reason = ": it was cut off, or a name in it has a newline" if surplus < 0 else ""
        raise ProtocolError(f"line {number} of sacct has {len(words)} columns, its header {len(header)}{reason}")
    return words


def _from_row(row: dict[str, str]) -> TraceJob:
    runtime = _read(row, "ElapsedRaw", _whole) if "ElapsedRaw" in row else _read(row, "Elapsed", _slurm_time)
    if runtime == 0 and row.get("State", "").upper().startswith(("COMPLETED", "FAILED")):
        runtime = SHORTEST
    limit = _read(row, "TimelimitRaw", _whole_or_word) * 60 or _read(row, "Timelimit", _slurm_time)
    if not limit and "UNLIMITED" not in (row.get(name, "").upper() for name in ("TimelimitRaw", "Timelimit")):
        limit = runtime
    processors, nodes = (
        next((count for name in names if (count := _read(row, name, _slurm_count))), 0)
        for names in (_PROCESSORS, _NODES)
    )
    if not (row.get("ElapsedRaw") or row.get("Elapsed")):
        raise ProtocolError("Elapsed is missing")
    if runtime and not any(row.get(name) for name in _PROCESSORS):
        raise ProtocolError("the number of processors is missing")
    return TraceJob(
        row["JobID"],
        _read(row, "Submit", _slurm_date),
        runtime,
        processors,
        limit,
        row.get("User", ""),
        nodes,
        queue=row.get("Partition", ""),
    )


def _read(row: dict[str, str], column: str, read: Callable[[str], T]) -> T:
    """Convert the text of a column with ``read``. Raises ProtocolError.

    If the column is missing, ``read`` gets an empty text.
    """
    text = row.get(column, "")
    try:
        return read(text)
    except (ValueError, OverflowError):
        raise ProtocolError(f"{column} is {text[:40]!r}: expected is {_EXPECTED[read]}") from None


def parse_flux(lines: Iterable[str]) -> Iterator[TraceJob]:
    """The jobs in the output of ``flux jobs -a --json``, in the order of submission."""
    # flux jobs prints the newest job first. Sort by time, and by id if jobs were submitted at the same moment.
    found: list[tuple[int, TraceJob]] = []
    remaining = iter(enumerate(lines, 1))
    for number, line in remaining:
        if not line.strip():
            continue
        try:
            value = _load(line, remaining)
            jobs = value if isinstance(value, list) else value.get("jobs", [value])
            for values in jobs:
                jobid, job = int(values["id"]), _from_list(values)
                if job is not None:
                    found.append((jobid, checked(job, number)))
        except json.JSONDecodeError as error:
            raise ProtocolError(
                f"line {number + error.lineno - 1}: not JSON: {error.msg}", line[:80].strip()
            ) from None
        except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
            hint = "; of Slurm, sacct --parsable2 can be read" if '"job_id"' in line else ""
            raise ProtocolError(f"line {number}: no job of Flux{hint}", line[:80].strip()) from None
    return iter([job for _, job in sorted(found, key=lambda each: (each[1].submit, each[0]))])


def _load(line: str, remaining: Iterator[tuple[int, str]]) -> Any:  # noqa: ANN401 - JSON
    """Decode the JSON value in a line. If the value is indented, it extends over all remaining lines."""
    try:
        return json.loads(line)
    except json.JSONDecodeError:
        rest = [each for _, each in remaining]
        if not rest or rest[0].startswith("{"):
            # The file has one object a line, and this line is malformed.
            raise
        return json.loads(line + "".join(rest))


def _from_list(values: dict[str, Any]) -> TraceJob | None:
    begin, end = float(values.get("t_run") or 0), float(values.get("t_cleanup") or 0)
    if not 0 < begin < end:
        return None
    return TraceJob(
        str(values["id"]),
        float(values["t_submit"]),
        end - begin,
        int(values.get("ncores") or values.get("ntasks") or 1),
        float(values.get("duration") or 0.0),
        str(values.get("username") or values.get("userid", "")),
        int(values.get("nnodes") or 0),
        queue=str(values.get("queue") or ""),
    )


_DURATION = r"(?:(?:(?:([0-9]+)-)?([0-9]+):)?([0-9]+):)?([0-9]+(?:\.[0-9]+)?)"


def _slurm_time(text: str) -> float:
    """``[[[DAYS-]HOURS:]MINUTES:]SECONDS[.FRACTION]`` in seconds; 0 for a word such as UNLIMITED.

    Raises ValueError for any other text.
    """
    if _is_word(text):
        return 0.0
    match = re.fullmatch(_DURATION, text)
    if match is None or (match[3] is None and "." in text):
        raise ValueError(text)
    days, hours, minutes, seconds = (float(part or 0) for part in match.groups())
    return days * 86400 + hours * 3600 + minutes * 60 + seconds


def _is_word(text: str) -> bool:
    return not text or text[0].isalpha()


def _whole(text: str) -> float:
    """Parse a whole number; 0 for an empty text. ValueError for ``1.024``, which may mean a thousand or one."""
    digits = text.removesuffix(".0")
    if text and not (digits.isascii() and digits.isdecimal()):
        raise ValueError(text)
    return float(digits or 0)


def _whole_or_word(text: str) -> float:
    return 0.0 if _is_word(text) else _whole(text)


def _slurm_count(text: str) -> int:
    """Parse a number such as ``1536`` or ``1.50K``; 0 for an empty text. Raises ValueError."""
    power = _UNITS.find(text[-1]) + 1 if text else 0
    return round(_number(text[:-1]) * (1 << 10 * power) if power else _whole(text))


def _slurm_date(text: str) -> float:
    from datetime import datetime, timezone

    if text.isdecimal():
        # A number of seconds: sacct was run with SLURM_TIME_FORMAT=%s.
        return float(text)
    moment = datetime.fromisoformat(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=timezone.utc)).timestamp()


_EXPECTED: dict[Callable[[str], Any], str] = {
    _whole: "a whole number",
    _whole_or_word: "a whole number",
    _slurm_count: "a whole number",
    _slurm_time: "a time as 1-02:03:04",
    _slurm_date: "a date as 2024-01-31T10:00:00",
}
