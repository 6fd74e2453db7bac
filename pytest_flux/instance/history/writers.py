"""Find the jobs and steps whose output goes to the same file as that of another job."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from contextlib import suppress

from pytest_flux.instance.history.details import JobDetails, read_details
from pytest_flux.instance.history.stderr import lineage
from pytest_flux.protocol.json_value import value_at
from pytest_flux.system.unpatched import os


def other_writers(job: JobDetails, stream: str) -> list[JobDetails]:
    """The jobs whose output may be in the file of a stream of ``job``. Its own steps do not count."""
    path = path_of(job, stream)
    if not path:
        return []
    others = [each for used, each in _writers_beside(job) if used == path and job not in lineage(each)]
    if appends(job):
        return others
    return [each for each in others if not _has_ended_before(each, job)]


def _has_ended_before(other: JobDetails, job: JobDetails) -> bool:
    end = other._current().t_cleanup or math.inf
    if end != start_of(job):
        return end < start_of(job)
    # While a virtual clock stands still, only the ids show the order.
    return [each.id for each in lineage(other)] < [each.id for each in lineage(job)]


def _writers_beside(job: JobDetails) -> Iterator[tuple[str, JobDetails]]:
    """Yield each output file in the test's instance, with its job."""
    job = lineage(job)[0]
    source = job._source
    ids = source.ids(with_saved=True)
    # Tests read the output of each job in a loop, so look at a finished job only once.
    for each, details in read_details([job._sibling(jobid) for jobid in ids if jobid not in source.output_files]):
        if details.result is not None:
            source.output_files[each.id] = list(_files_in(each))
        elif details.t_run is not None:
            yield from _files_in(each)
    for jobid in ids:
        yield from source.output_files.get(jobid, ())


def _files_in(job: JobDetails) -> Iterator[tuple[str, JobDetails]]:
    # The steps of a job are lost if its instance could not save them.
    with suppress(OSError):
        if job._current().t_run is not None:
            for path in {path_of(job, "stdout"), path_of(job, "stderr")} - {""}:
                yield path, job
            for step in job.jobs:
                yield from _files_in(step)


def start_of(job: JobDetails) -> float:
    """The time at which a job has started; 0 if it has not."""
    return job._current().t_run or 0.0


def appends(job: JobDetails) -> bool:
    """Whether a job keeps the earlier content of its output files."""
    return _option(job, "mode") == "append"


def path_of(job: JobDetails, stream: str) -> str:
    """The file for a job's stream; empty if it has none, or one that no other job can have."""
    path = _option(job, stream, "path") or _option(job, "stdout", "path")
    if not isinstance(path, str) or path == os.devnull or re.search(r"\{\{(?:id|jobid|tmpdir)", path):
        return ""
    return os.path.realpath(os.path.join(job._directory, path.replace("{{name}}", job.name)))


def _option(job: JobDetails, *keys: str) -> object:
    return value_at(job._system(), "shell", "options", "output", *keys)
