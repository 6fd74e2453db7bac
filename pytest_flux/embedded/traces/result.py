"""The result of a replay: its jobs, statistics, and CSV file."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import IO, Any

from pytest_flux.embedded.traces.destination import Path, check_destination, open_table
from pytest_flux.embedded.traces.job import ReplayedJob
from pytest_flux.system.unpatched import open, os

_DERIVED = ("wait", "turnaround", "bounded_slowdown")
"""Computed columns of the table, in addition to the fields of ReplayedJob."""

_TABLE = (*ReplayedJob._fields, *_DERIVED)
# Spreadsheets evaluate a cell that starts like this, unless an apostrophe precedes it. Text that already has
# apostrophes there gets one more, so that it can be read back exactly.
_is_formula = re.compile(r"'*(?:\s*[=+@-]|[\t\r])").match


def _row(job: ReplayedJob) -> tuple[object, ...]:
    """The CSV row of a job."""
    texts = (f"'{text}" if _is_formula(text) else text for text in map(str, job[:2]))
    return (*texts, *job[2:], *(getattr(job, name) for name in _DERIVED))


def _text(cell: str) -> str:
    return cell[1:] if _is_formula(cell) else cell


def _write_table(file: IO[str], jobs: Iterable[ReplayedJob]) -> int:
    """Write jobs as CSV, and return their number."""
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(_TABLE)
    count = 0
    for job in jobs:
        writer.writerow(_row(job))
        count += 1
    return count


class JobFile(Sequence[ReplayedJob]):
    """Jobs in a table of comma-separated values, which is written job by job and read again whenever it is needed."""

    def __init__(self, path: Path, jobs: Iterable[ReplayedJob]) -> None:
        self.path = os.path.abspath(path)
        with open_table(path) as file:
            self._count = _write_table(file, jobs)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[ReplayedJob]:
        with open(self.path, newline="", encoding="utf-8") as file:
            rows = csv.reader(file)
            next(rows)
            for name, user, processors, *times in rows:
                limit, submit, start, end = map(float, times[:4])
                yield ReplayedJob(_text(name), _text(user), int(processors), limit, submit, start, end)

    def __getitem__(self, index: Any) -> Any:  # noqa: ANN401 - a job for a number, a list for a slice
        return list(self)[index]


class Replay:
    """The result of a replay: its ``jobs``, in the order of the trace, and statistics about them.

    ``processors`` is the size of the cluster. ``refused`` lists the names of the jobs that could never run on it, and
    ``reasons`` says why. ``interrupted`` lists the jobs that a node failure terminated; if such a job was requeued,
    ``jobs`` has an entry for each run. ``trace`` and ``policy`` name the trace file and the scheduling policy, if
    known.
    """

    def __init__(
        self,
        jobs: Sequence[ReplayedJob],
        refused: list[tuple[str, str]],
        processors: int,
        interrupted: Iterable[str] = (),
    ) -> None:
        self.jobs = jobs
        self.refused = [name for name, _ in refused]
        self.reasons = [reason for _, reason in refused]
        self.processors = processors
        self.interrupted = list(interrupted)
        self.trace = self.policy = ""
        self._trace_path = ""

    def __repr__(self) -> str:
        return f"<Replay of {len(self.jobs)} jobs>"

    @property
    def makespan(self) -> float:
        """Seconds from the first submission until the last job finishes."""
        if not self.jobs:
            return 0.0
        return max(job.end for job in self.jobs) - min(job.submit for job in self.jobs)

    def summary(self) -> dict[str, float]:
        """Return counts and means: ``jobs, refused, makespan, wait, turnaround, bounded_slowdown, utilisation``."""
        totals, busy = dict.fromkeys(_DERIVED, 0.0), 0.0
        for job in self.jobs:
            busy += (job.end - job.start) * job.processors
            for name in _DERIVED:
                totals[name] += getattr(job, name)
        makespan = self.makespan
        return {
            "jobs": len(self.jobs),
            "refused": len(self.refused),
            "makespan": makespan,
            **{name: total / max(len(self.jobs), 1) for name, total in totals.items()},
            "utilisation": busy / (makespan * self.processors) if makespan else 0.0,
        }

    def utilisation(self) -> list[tuple[float, float]]:
        """Return the fraction of busy processors over time, as a ``(time, fraction)`` pair for each change."""
        changes: dict[float, int] = {}
        for job in self.jobs:
            changes[job.start] = changes.get(job.start, 0) + job.processors
            changes[job.end] = changes.get(job.end, 0) - job.processors
        busy, steps = 0, []
        for moment, change in sorted(changes.items()):
            busy += change
            if change:
                steps.append((moment, busy / self.processors))
        return steps

    def table(self) -> list[dict[str, Any]]:
        """Return one dict per job, with the fields of ReplayedJob plus wait, turnaround and bounded_slowdown."""
        return [{**job._asdict(), **{name: getattr(job, name) for name in _DERIVED}} for job in self.jobs]

    def write_csv(self, file: IO[str] | Path) -> None:
        """Write the table as CSV to a path or an open file. Names that look like formulas are escaped."""
        if isinstance(file, (str, os.PathLike)):
            check_destination("file", file, self._trace_path)
            with open_table(file) as opened:
                _write_table(opened, self.jobs)
        else:
            _write_table(file, self.jobs)

    def write_html(self, path: Path) -> None:
        """Write a self-contained HTML page that plots the utilization, the queue length and the schedule."""
        from pytest_flux.embedded.traces.page import write_page

        check_destination("path", path, self._trace_path)
        if isinstance(self.jobs, JobFile):
            check_destination("path", path, self.jobs.path)
        write_page(path, self)

    def to_frame(self) -> Any:  # noqa: ANN401 - pandas is optional
        """Return the table as a ``pandas.DataFrame``. Raises ImportError if pandas is not installed."""
        import pandas  # type: ignore[import-untyped,unused-ignore]

        return pandas.DataFrame(self.table())
