"""Gather what a job has written to stderr: from Flux's output log, from its files, and from our copy of those."""

from __future__ import annotations

import errno
import math
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client.job_archive import record_of
from pytest_flux.client.job_follow import JobOutput, OutputLog
from pytest_flux.client.output_end import read_end
from pytest_flux.embedded.stderr_copy import StderrCopy
from pytest_flux.instance.history.output_files import find_files, read_files
from pytest_flux.protocol.errors import FluxError
from pytest_flux.sandbox.reports import report_lost_directory
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.history.details import JobDetails

_FALLBACK = ". Going to /tmp instead"
"""The end of the message of a job shell that cannot enter the job's directory. The reason precedes it."""


class Stderr(NamedTuple):
    """``text`` may repeat lines. ``gap`` says why a part is missing, and is empty if none is."""

    text: str
    gap: str


def lineage(job: JobDetails) -> list[JobDetails]:
    """The jobs that lead from the test's instance to ``job``, including it."""
    return [job] if job._enclosing is None else [*lineage(job._enclosing), job]


def read_copy(job: JobDetails) -> tuple[bytes, bool]:
    """Return the copy of a job's stderr that embedded job shells keep, and whether it is complete."""
    copy = _copy_of(job)
    return (b"", False) if copy is None else copy.read()


def _copy_of(job: JobDetails) -> StderrCopy | None:
    jobs = lineage(job)
    spools = jobs[0]._source.spools
    return StderrCopy(spools, (each.id for each in jobs)) if spools else None


def unopened_files(job: JobDetails) -> list[str]:
    """The messages of a finished job's shells about output files that they could not open."""
    return [each for each in _shell_messages(job) if each.startswith(("open: ", "error opening"))]


def has_run_in_tmp(job: JobDetails) -> bool:
    """Whether a finished job has run in /tmp, because it could not enter its own directory."""
    return any(each.endswith(_FALLBACK) for each in _shell_messages(job))


def _shell_messages(job: JobDetails) -> list[str]:
    with suppress(OSError):
        output, _ = job._source.ask(job.id, lambda flux: _read_log(flux, job.id, has_finished=True))
        return list(dict.fromkeys(str(each.get("message")) for each in output.log))
    return []


def read_stderr(job: JobDetails, *, has_finished: bool) -> Stderr:
    """Return the stderr of a job so far, and report it if the job ran in /tmp."""
    copy, is_complete = read_copy(job)
    output = JobOutput()
    try:
        output, gap = job._source.ask(job.id, lambda flux: _read_log(flux, job.id, has_finished=has_finished))
        messages = (str(each.get("message")) for each in output.log)
        if fallback := next((each for each in messages if each.endswith(_FALLBACK)), ""):
            report_lost_directory(job.id, job.cwd or "", fallback.removesuffix(_FALLBACK).rpartition(": ")[2])
        # The script may also have written to the file directly, which the copy does not show.
        gap = _add_stderr_files(output, job) or gap
    except OSError as error:
        gap = f"{error.filename}: {os.strerror(error.errno)}" if error.filename and error.errno else str(error)
    data = output.stderr if output.stderr.startswith(copy) else copy + b"\n" + output.stderr
    return Stderr(data.decode(errors="replace"), "" if is_complete else gap)


def _read_log(flux: Flux, jobid: int, *, has_finished: bool) -> tuple[JobOutput, str]:
    """Read the output log. The result may lack most of stdout."""
    gap = ""
    events = read_end(flux, jobid, stdout=0, stderr=math.inf)
    # These jobs need an error that says whether their output is incomplete, or must be looked for in the archive.
    if has_finished and (not events or record_of(flux) is not None):
        try:
            return flux.jobs.output(jobid), gap
        except FluxError as error:
            # The archive of a nested instance has only the end of long output.
            if error.errnum != errno.EFBIG:
                raise
            gap = "only the end of its long output was kept"
    log = OutputLog()
    for event in events:
        log.add(event)
    log.finish()
    return log.output, gap


def _add_stderr_files(output: JobOutput, job: JobDetails) -> str:
    """Add the files to ``output.stderr``, and describe what they lack. Raises OSError."""
    output.redirects = [each for each in output.redirects if each["stream"] == "stderr"]
    if not output.redirects:
        return ""
    path = output.redirects[0]["path"]
    if path == os.devnull:
        return f"it went to {path}"
    paths = find_files(output, "stderr", job)
    data = output.stderr + read_files(paths)
    # Skip what the file held before the job.
    if (copy := _copy_of(job)) is not None:
        data = data[copy.read_offset(paths[0]) :]
    output._data["stderr"] = data
    # flux-core's shell keeps its position in a file that was emptied, which leaves a hole.
    return f"{path} was truncated" if output.stderr.startswith(b"\0") else ""
