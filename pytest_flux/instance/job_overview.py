"""One line for each job and step of a failed or stuck test: what was submitted, and how it went.

Many mistakes are valid requests that differ from what the user meant, so successful jobs are listed too.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING

from pytest_flux.instance import peers
from pytest_flux.instance.history import options, summary
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.escaping import without_colors
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job

_MAX_JOBS, _MAX_JOBS_IF_VERBOSE = 5, 100
_MAX_OPTIONS = 6
_LONGEST_PART = 160
_TIMEOUT = 2.0
_OMITTED = (" ", "file ", "attribute exec.test.")
"""Continuation lines, attached files, and the internals of mock jobs."""


def list_submitted(instance: FluxInstance, *, is_verbose: bool) -> list[str]:
    """Describe the test's first jobs, as far as the instance responds."""
    # Even connecting would wait for the whole timeout of the instance.
    if instance.is_suspended:
        return []
    most = _MAX_JOBS_IF_VERBOSE if is_verbose else _MAX_JOBS
    lines: list[str] = []
    # The test may have broken the instance in any way.
    with suppress(Exception), instance.lifecycle.history.answering_within(_TIMEOUT):
        jobs = instance._new_jobs
        remaining = _with_steps(jobs)
        stand_ins = [os.path.dirname(program.path) for program in peers.stand_ins_for(instance.lifecycle)]
        for job in islice(remaining, most):
            parts = _describe(job, jobs[0]._current().t_submit)
            lines.append("; ".join(_shorten(part, stand_ins) for part in parts))
        if next(remaining, None) is not None:
            lines.append(
                f"and more (jobs, not counting steps: {len(jobs)}; -v shows up to {_MAX_JOBS_IF_VERBOSE} lines)"
            )
    return lines


def _with_steps(jobs: Iterable[Job]) -> Iterator[Job]:
    for job in jobs:
        yield job
        # The steps of a job are lost if its instance could not save them.
        with suppress(OSError):
            yield from _with_steps(job.jobs)


def _describe(job: Job, origin: float) -> Iterator[str]:
    current, kind = job._current(), "job" if job._enclosing is None else "  step"
    yield f"{kind} {job} {job.status}: {_command(job)}"
    yield summary.describe_request(job)
    for each in job.dependencies[:_MAX_OPTIONS]:
        is_time = each.scheme == "begin-time"
        yield f"dependency {options.begin_time(each.partition(':')[2], current.t_submit) if is_time else each}"
    settings = [line for line in summary.describe_options(job) if not line.startswith(_OMITTED)]
    for line in settings[:_MAX_OPTIONS]:
        # Reports end up in public logs, and variables may hold secrets.
        yield line.partition("=")[0] if line.startswith("env: ") else line
    if max(len(settings), len(job.dependencies)) > _MAX_OPTIONS:
        yield "[...]"
    if current.t_run:
        times = (format_duration(max(round(each - origin, 1), 0), digits=4) for each in _run_times(job))
        yield f"{'ran from' if current.t_cleanup else 'started at'} {' to '.join(times)}"
    if current.t_run and current.result is not None:
        with suppress(OSError):
            output = job._source.ask(job.id, lambda flux: flux.jobs.output(job.id, _TIMEOUT))
            if stdout := without_colors(output.stdout.decode(errors="replace")).rstrip():
                yield f"stdout ends with `{stdout.splitlines()[-1]}`"


def _run_times(job: Job) -> Iterator[float]:
    return filter(None, (job._current().t_run, job._current().t_cleanup))


def _command(job: Job) -> str:
    if job.script is None:
        return f"`{shlex.join(job.command)}`"
    arguments = shlex.join(summary.script_arguments(job))
    if arguments:
        return f"script {job.name} with the arguments `{arguments}`"
    return f"script {job.name}"


def _shorten(text: str, stand_ins: list[str]) -> str:
    if len(text) > _LONGEST_PART:
        # The directory of a stand-in says nothing, and is so long that the name would be cut out.
        for directory in stand_ins:
            text = text.replace(f"{directory}/", "[...]/")
    text, half = r"\n".join(text.splitlines()), _LONGEST_PART // 2
    return text if len(text) <= _LONGEST_PART else f"{text[:half]}[...]{text[-half:]}"
