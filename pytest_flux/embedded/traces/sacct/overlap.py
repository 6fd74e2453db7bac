"""Count a job once, with its whole run time, if several concatenated exports list it.

Exports of consecutive periods both list the jobs that span the boundary, and the earlier one may have only a part of
their run time. So a job that may be unfinished is held back until the end of the file, and so are all jobs after it,
to keep their order. A trace may have millions of jobs: held jobs are compressed, and others are known by hashes.

Within one export, rows with the same id and submit time are different jobs, unless they are equal or the first is
unfinished. Those are the signs of exports that were joined without a header.
"""

from __future__ import annotations

import marshal
import zlib
from collections.abc import Iterator
from typing import Any

from pytest_flux.embedded.traces.job import TraceJob, checked
from pytest_flux.embedded.traces.sacct.rows import Row

_ACTIVE = ("RUNNING", "SUSPENDED", "COMPLETING", "CONFIGURING", "SIGNALING", "STAGE_OUT", "STOPPED")
_BATCH = 1000


class Overlap:
    """The jobs of one file so far."""

    def __init__(self) -> None:
        # The keys of the jobs that any further row repeats, and of the other jobs of the current export.
        self._known: set[int] = set()
        self._current: list[int] = []
        self._current_rows: set[int] = set()
        self._is_holding = False
        self._batches: list[bytes] = []
        self._batch: list[tuple[Any, ...]] = []
        self._longest: dict[tuple[int, int], TraceJob] = {}

    def begin_export(self) -> None:
        """Note a header line."""
        self._known.update(self._current)
        self._current.clear()
        self._current_rows.clear()

    def is_repeated(self, name: str, row: Row) -> bool:
        """Whether the job in this row has been added before."""
        return _key(name, row) in self._known or _fingerprint(row) in self._current_rows

    def add(self, row: Row, job: TraceJob) -> Iterator[TraceJob]:
        """Add a new job. Yield it, unless it is held back."""
        key, has_finished = _key(job.name, row), _has_finished(row)
        if has_finished is False:
            self._known.add(key)
        else:
            self._current.append(key)
            self._current_rows.add(_fingerprint(row))
        self._is_holding = self._is_holding or not has_finished
        if not self._is_holding:
            yield checked(job, row.line)
            return
        self._batch.append((None if has_finished else key, row.line, *job))
        if len(self._batch) == _BATCH:
            self._compress()

    def update(self, row: Row, job: TraceJob) -> None:
        """Note the run time in a repeated row."""
        key = _key(job.name, row), job.processors
        if self._is_holding and (key not in self._longest or job.runtime > self._longest[key].runtime):
            self._longest[key] = job

    def release(self) -> Iterator[TraceJob]:
        """Yield the jobs that were held back."""
        self._compress()
        for batch in self._batches:
            for key, line, *fields in marshal.loads(zlib.decompress(batch)):
                job = TraceJob(*fields)
                later = self._longest.get((key, job.processors), job)
                if later.runtime > job.runtime:
                    job = job._replace(runtime=later.runtime, limit=later.limit)
                yield checked(job, line)

    def _compress(self) -> None:
        self._batches.append(zlib.compress(marshal.dumps(self._batch), 1))
        self._batch.clear()


def _key(name: str, row: Row) -> int:
    return hash((name, row.values["Submit"]))


def _fingerprint(row: Row) -> int:
    return hash(tuple(row.values.values()))


def _has_finished(row: Row) -> bool | None:
    """None if the export has no column that tells."""
    if state := row.values.get("State"):
        return not state.upper().startswith(_ACTIVE)
    if "End" in row.values:
        return row.values["End"] != "Unknown"
    return None
