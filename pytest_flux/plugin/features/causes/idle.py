"""Findings about an instance that has nothing to do, and in which no job has failed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.plugin.features.causes.jobs import last_error_line, some_jobs
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job

_MOST_FILES = 5


def find(instance: FluxInstance, since: float, *, has_environ: bool) -> Iterator[Finding]:
    """The test began at the real time ``since``. Its waiting code ``has_environ`` if it can reach the instance."""
    constraint = {"and": [{"states": ["active"]}, {"userid": [os.getuid()]}]}
    active = {job["id"] for job in instance.lifecycle.client.jobs.list(["state"], constraint=constraint)}
    jobs = instance.jobs
    if not jobs:
        outside = "" if has_environ else ", and the test is not inside `with flux_instance.environ():`"
        yield Finding("no-jobs", f"no job has reached this instance{outside}", is_guess=True)
    elif active.isdisjoint(map(int, jobs)) and all(job.status == "COMPLETED" for job in some_jobs(instance)):
        yield Finding("all-jobs-completed", "\n".join(_describe(instance, jobs[-1], len(jobs), since)), is_guess=True)


def _describe(instance: FluxInstance, last: Job, count: int, since: float) -> Iterator[str]:
    yield f"all jobs ({count}) are INACTIVE with the result COMPLETED; the last was {last} ({last.name})"
    if line := last_error_line(last):
        yield f"it finished after printing `{line}`"
    with suppress(OSError):
        sandbox, directory = instance.lifecycle.sandbox, last.cwd or ""
        files = _new_files(directory if sandbox is None else sandbox.locate(directory), since) or "none"
        elsewhere = "" if directory == os.getcwd() else f"; the test runs in {os.getcwd()}"
        yield f"it ran in {directory} (new files: {files}){elsewhere}"


def _new_files(directory: str, since: float) -> str:
    names = sorted(name for name in os.listdir(directory) if os.lstat(f"{directory}/{name}").st_mtime >= since)
    return ", ".join(names[:_MOST_FILES]) + ", ..." * (len(names) > _MOST_FILES)
