"""Read Standard Workload Format (version 2.2, Parallel Workloads Archive), and OAR's variant of it.

Each line is a job: 18 numbers separated by whitespace, -1 where unknown. Some files lack the last columns. Comments
start with a semicolon. A run time of 0 means less than half a second.

A preempted job has consecutive lines for its parts (status 2 to 4). If it also has a summary line, we use that line.
Otherwise we add up the parts, because a replay does not preempt.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator
from itertools import groupby

from pytest_flux.embedded.traces.job import SHORTEST, TraceJob, checked
from pytest_flux.protocol.errors import ProtocolError

is_owf = re.compile(r"^;\s*(?:OAR trace workload file|OWF Format)", re.MULTILINE).search
"""Whether a file's comments say that it is in OAR's workload format, whose columns differ from SWF's."""

_COLUMNS, _NEEDED = 18, 5
_SWF = {
    2: "submit time",
    4: "run time",
    5: "number of allocated processors",
    8: "requested number of processors",
    9: "requested time",
    11: "status",
}
_OWF = {2: "submit time", 3: "start time", 4: "stop time", 5: "walltime", 6: "number of processors", 8: "status"}
_OWF_NEEDED = 11
_PARTIAL = (2, 3, 4)
_NO_JOB = ("-1", "0")
_HAS_RUN = (0, 1, 3, 4)
"""The status of jobs that failed or completed. Such a job did run, even if its run time is 0."""
_has_summaries = re.compile(r";\s*Preemption:\s*Double", re.IGNORECASE).match


def parse_swf(lines: Iterable[str]) -> Iterator[TraceJob]:
    """The jobs of a trace in Standard Workload Format."""
    for name, group in groupby(_swf_lines(lines), key=lambda line: line[1].name):
        records = list(group)
        whole = [record for record in records if record[2] not in _PARTIAL]
        if not whole:
            number, first, _ = records[0]
            if first.submit < 0:
                raise ProtocolError(
                    f"line {number}: this part of job {name[:40]} has no submit time; the parts of a preempted job "
                    "must be on consecutive lines"
                )
            runtime = sum(max(part.runtime, 0) for _, part, _ in records)
            whole = [(number, first._replace(runtime=runtime), records[-1][2])]
        for number, job, status in whole:
            if job.runtime == 0 and status in _HAS_RUN:
                job = job._replace(runtime=SHORTEST)
            if job.runtime > 0 and job.processors > 0 and job.submit >= 0:
                yield checked(job if job.limit > 0 else job._replace(limit=job.runtime), number)


def _swf_lines(lines: Iterable[str]) -> Iterator[tuple[int, TraceJob, float]]:
    """The number, the job and the status of each line."""
    skips_parts = False
    for number, line in enumerate(lines, 1):
        words = line.partition(";")[0].split()
        if not words:
            if is_owf(line):
                raise ProtocolError(f"line {number}: this is an OAR trace, not SWF; use the format owf")
            skips_parts = skips_parts or bool(_has_summaries(line))
            continue
        if len(words) < _NEEDED:
            raise ProtocolError(f"line {number}: expected 18 numbers, or at least {_NEEDED}", line[:80].strip())
        words += ["-1"] * (_COLUMNS - len(words))
        submit, runtime, allocated, requested, limit, status = [
            _number(words, column, what, number) for column, what in _SWF.items()
        ]
        if skips_parts and status in _PARTIAL:
            continue
        user, queue = (word if word != "-1" else "" for word in (words[11], words[14]))
        after, think = "", -1.0
        if words[16] not in _NO_JOB:
            after, think = words[16], _number(words, 18, "think time from preceding job", number)
        processors = int(requested if requested > 0 else allocated)
        yield number, TraceJob(words[0], submit, runtime, processors, limit, user, 0, after, think, queue), status


def parse_owf(lines: Iterable[str]) -> Iterator[TraceJob]:
    """The jobs of a trace in OAR's workload format."""
    for number, line in enumerate(lines, 1):
        words = line.partition(";")[0].split()
        if not words:
            continue
        if len(words) < _OWF_NEEDED:
            raise ProtocolError(f"line {number}: expected 16 numbers, or at least {_OWF_NEEDED}", line[:80].strip())
        submit, start, stop, limit, processors, status = [
            _number(words, column, what, number) for column, what in _OWF.items()
        ]
        runtime = SHORTEST if start == stop and status == 1 else stop - start
        # OAR gives a job that never ran a start time before its submission.
        if start >= submit and runtime > 0 and processors > 0:
            limit = limit if limit > 0 else runtime
            yield checked(
                TraceJob(words[0], submit, runtime, int(processors), limit, words[8], queue=words[10]), number
            )


def _number(words: list[str], column: int, what: str, line: int) -> float:
    word = words[column - 1]
    try:
        value = float(word)
    except ValueError:
        value = math.nan
    is_count = what.endswith("processors")
    if not (value.is_integer() if is_count else math.isfinite(value)):
        expected = "an integer" if is_count else "a number"
        raise ProtocolError(f"line {line}: the {what} (column {column}) is {word[:40]!r}: expected {expected}")
    return value
