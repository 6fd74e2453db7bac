"""Find out whether a job has printed an error that is in its output file, which other jobs may also write to."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from typing import TYPE_CHECKING

from pytest_flux.instance.history.shell_errors import unlabeled_lines
from pytest_flux.instance.history.stderr import lineage, read_copy
from pytest_flux.protocol.fluid import f58plain
from pytest_flux.protocol.json_value import value_at
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails

_BATCH_SCRIPT = re.compile(r"/jobtmp-\d+-[fƒ](\w+)/script:")


class SharedFiles:
    """The files that the job ``checked`` and its steps share with the test's other jobs."""

    def __init__(self, checked: JobDetails) -> None:
        self._checked = checked
        self._copy_of = cache(_lines_of_copy)

    def has_printed(self, job: JobDetails, line: str, program: str) -> bool | None:
        """Whether a line of its stderr is the job's own; None if we cannot tell. ``program`` is a missing command."""
        if not _path_of(job):
            return True
        copy, is_complete = self._copy_of(job)
        # A script may also write to the file directly, which the copy does not show.
        if line in copy or not (_appends(job) or self._other_writers(job)):
            return True
        if script := _BATCH_SCRIPT.search(line):
            return f"f{script[1]}" == f58plain(job.id)
        if not (others := self._other_writers(job)):
            return True
        if is_complete and any(line in self._copy_of(each)[0] for each in others):
            return False
        callers = [each for each in (job, *others) if program and program in (each.script or " ".join(each.command))]
        return callers[0] is job if len(callers) == 1 else None

    def was_overwritten(self, job: JobDetails) -> bool:
        """Whether a later job has emptied the only record of a job's stderr."""
        if not _path_of(job) or read_copy(job)[1]:
            return False
        return any(not _appends(each) and _start(each) > _start(job) for each in self._other_writers(job))

    def _other_writers(self, job: JobDetails) -> list[JobDetails]:
        emptied = -math.inf if _appends(job) else _start(job)
        writers = self._writers.get(_path_of(job), ())
        return [each for each in writers if (each._current().t_cleanup or math.inf) >= emptied]

    @cached_property
    def _writers(self) -> dict[str, list[JobDetails]]:
        outermost = lineage(self._checked)[0]
        writers: dict[str, list[JobDetails]] = {}
        for job in self._started(map(outermost._sibling, outermost._source.ids())):
            writers.setdefault(_path_of(job), []).append(job)
        return writers

    def _started(self, jobs: Iterable[JobDetails]) -> Iterator[JobDetails]:
        for job in jobs:
            # The steps of a job are lost if its instance could not save them.
            with suppress(OSError):
                if job != self._checked and job._current().t_run is not None:
                    yield job
                    yield from self._started(job.jobs if job._current().is_instance else ())


def _lines_of_copy(job: JobDetails) -> tuple[set[str], bool]:
    copy, is_complete = read_copy(job)
    return set(unlabeled_lines(copy.decode(errors="replace"))), is_complete


def _start(job: JobDetails) -> float:
    return job._current().t_run or 0.0


def _option(job: JobDetails, *keys: str) -> object:
    return value_at(job._system(), "shell", "options", "output", *keys)


def _appends(job: JobDetails) -> bool:
    return _option(job, "mode") == "append"


def _path_of(job: JobDetails) -> str:
    """The file for a job's stderr; empty if it has none, or one that no other job can have."""
    path = _option(job, "stderr", "path") or _option(job, "stdout", "path")
    if not isinstance(path, str) or path == os.devnull or re.search(r"\{\{(?:id|jobid|tmpdir)", path):
        return ""
    return os.path.realpath(os.path.join(job.cwd or "", path.replace("{{name}}", job.name)))
