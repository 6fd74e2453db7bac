"""Complete the result of ``Job.output()`` with the streams that went to files."""

from __future__ import annotations

import errno
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux import findings
from pytest_flux.instance.history.output_files import find_files, read_files
from pytest_flux.instance.history.writers import other_writers
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.job_follow import JobOutput
    from pytest_flux.instance.history.details import JobDetails


def add_files(output: JobOutput, job: JobDetails, *, accepts_shared: bool) -> None:
    """Add the content of the job's output files to their streams. An error is raised when its stream is used."""
    files: dict[str, set[str]] = {}
    for stream in ("stdout", "stderr"):
        try:
            paths = find_files(output, stream, job)
            files[stream] = set(map(os.path.realpath, paths))
            if files[stream] == {os.devnull}:
                _note_omission(output, stream, f"{stream} was discarded in {os.devnull}", "send it to a file")
                continue
            content = read_files(paths)
            if paths and not accepts_shared:
                _require_only_writer(job, stream, paths[0])
        except OSError as error:
            text = f"cannot read the {stream} of job {job}: {error.strerror or error}"
            output._errors[stream] = OSError(error.errno, text, error.filename)
            continue
        if stream == "stdout" or files["stderr"] != files.get("stdout"):
            output._data[stream] += content
        elif content:
            fact = f"stderr is empty, because both streams went to {os.path.basename(paths[0])}"
            _note_omission(output, stream, fact, "read `stdout`, or submit the job with --error=PATH")


def _note_omission(output: JobOutput, stream: str, fact: str, remedy: str) -> None:
    """An assertion that an empty stream lacks some text has checked nothing, but other uses are correct."""
    output._notices[stream] = partial(findings.report, findings.Finding("output-omitted", fact, remedy))


def _require_only_writer(job: JobDetails, stream: str, path: str) -> None:
    if others := other_writers(job, stream):
        remedy = "put {{id}} in the file's name, or pass files=True to read the file as it is"
        raise OSError(errno.ESTALE, f"job {others[-1]} has written to the same file ({remedy})", path)
