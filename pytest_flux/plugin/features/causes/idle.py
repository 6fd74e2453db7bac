"""Findings about an instance that has nothing to do, and in which no job has failed."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.instance.history.stderr import has_run_in_tmp
from pytest_flux.plugin.features.causes.jobs import last_error_line, some_jobs
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_MOST_FILES = 5
_FILE_TIME_PRECISION = 0.01
_LISTS_ACTIVE_JOBS = re.compile(r"(?<![\w-])flux jobs(?![\w-])(?![^|;&]* (?:-a|-f|--filter))")


def find(
    instance: FluxInstance, since: float, commands: Iterable[str], *, has_environ: bool, has_clock: bool
) -> Iterator[Finding]:
    """Examine the instance of a test that began at the real time ``since``, and has run ``commands``.

    Its waiting code ``has_environ`` if it can reach the instance.
    """
    constraint = {"and": [{"states": ["active"]}, {"userid": [os.getuid()]}]}
    active = {job["id"] for job in instance.lifecycle.client.jobs.list(["state"], constraint=constraint)}
    jobs = instance._new_jobs
    if not jobs:
        outside = "" if has_environ else ", and the test is not inside `with flux_instance.environ():`"
        yield Finding("no-jobs", f"no job has reached this instance{outside}", is_guess=True)
    elif active.isdisjoint(map(int, jobs)) and all(job.status == "COMPLETED" for job in some_jobs(instance)):
        if _has_unsuccessful_steps(instance):
            # Other findings name these steps, so details of the last job would only distract.
            lines = [_describe_all(instance, " despite unsuccessful steps, because only a script's exit code counts")]
        else:
            lists_active = any(map(_LISTS_ACTIVE_JOBS.search, commands))
            remark = ", so `flux jobs` lists them only with -a" if lists_active else ""
            lines = [_describe_all(instance, remark), *_describe_last(instance, since, has_clock=has_clock)]
        yield Finding("all-jobs-completed", "\n".join(lines), is_guess=True)


def _has_unsuccessful_steps(instance: FluxInstance) -> bool:
    with suppress(OSError):
        return any(step.status != "COMPLETED" for job in some_jobs(instance) for step in job.jobs)
    return False


def _describe_all(instance: FluxInstance, remark: str) -> str:
    jobs = instance._new_jobs
    return f"all jobs ({len(jobs)}) are INACTIVE and COMPLETED{remark}; the last was {jobs[-1]} ({jobs[-1].name})"


def _describe_last(instance: FluxInstance, since: float, *, has_clock: bool) -> Iterator[str]:
    last, title = instance._new_jobs[-1], "files that the test or its jobs have changed"
    # A virtual time of submission cannot be compared with the times of files.
    if not has_clock:
        since, title = instance._new_jobs[0]._current().t_submit - _FILE_TIME_PRECISION, "new files"
    if line := last_error_line(last):
        yield f"it finished after printing `{line}`"
    if has_run_in_tmp(last):
        yield f"it could not enter {last.cwd}"
        return
    with suppress(OSError):
        sandbox, directory = instance.lifecycle.run.sandbox, last._directory
        place = directory if sandbox is None else sandbox.locate(directory)
        files = _new_files(place, since) or "none"
        elsewhere = "" if os.getcwd() in (directory, os.path.realpath(place)) else f"; the test runs in {os.getcwd()}"
        yield f"it ran in {directory} ({title}: {files}){elsewhere}"


def _new_files(directory: str, since: float) -> str:
    times = {name: os.lstat(f"{directory}/{name}").st_mtime for name in os.listdir(directory)}
    names = sorted((name for name in times if times[name] >= since), key=lambda name: (-times[name], name))
    if len(names) > _MOST_FILES:
        names[_MOST_FILES:] = ["..."]
    return ", ".join(names)
