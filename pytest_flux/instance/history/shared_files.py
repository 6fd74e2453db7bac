"""Find out whether a job has printed an error that is in its output file, which other jobs may also write to."""

from __future__ import annotations

import re
from functools import cache
from typing import TYPE_CHECKING

from pytest_flux.instance.history.shell_errors import unlabeled_lines
from pytest_flux.instance.history.stderr import lineage, read_copy
from pytest_flux.instance.history.writers import appends, other_writers, path_of, start_of
from pytest_flux.protocol import job_directory
from pytest_flux.protocol.fluid import f58plain

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails

_BATCH_SCRIPT = re.compile(f"/{job_directory.NAME_PATTERN}/script:")


class SharedFiles:
    """The files that the job ``checked`` and its steps share with the test's other jobs."""

    def __init__(self, checked: JobDetails) -> None:
        self._checked = checked
        self._copy_of = cache(_lines_of_copy)
        self._other_writers = cache(self._find_other_writers)

    def has_printed(self, job: JobDetails, line: str, program: str) -> bool | None:
        """Whether a line of its stderr is the job's own; None if we cannot tell. ``program`` is a missing command."""
        if not path_of(job, "stderr"):
            return True
        copy, is_complete = self._copy_of(job)
        # A script may also write to the file directly, which the copy does not show.
        if line in copy or not (appends(job) or self._other_writers(job)):
            return True
        if script := _BATCH_SCRIPT.search(line):
            return f"f{script['job']}" == f58plain(job.id)
        if not (others := self._other_writers(job)):
            return True
        if is_complete and any(line in self._copy_of(each)[0] for each in others):
            return False
        callers = [each for each in (job, *others) if program and program in (each.script or " ".join(each.command))]
        return callers[0] is job if len(callers) == 1 else None

    def was_overwritten(self, job: JobDetails) -> bool:
        """Whether a later job has emptied the only record of a job's stderr."""
        if not path_of(job, "stderr") or read_copy(job)[1]:
            return False
        return any(not appends(each) and start_of(each) > start_of(job) for each in self._other_writers(job))

    def _find_other_writers(self, job: JobDetails) -> list[JobDetails]:
        return [each for each in other_writers(job, "stderr") if self._checked not in lineage(each)]


def _lines_of_copy(job: JobDetails) -> tuple[set[str], bool]:
    copy, is_complete = read_copy(job)
    return set(unlabeled_lines(copy.decode(errors="replace"))), is_complete
