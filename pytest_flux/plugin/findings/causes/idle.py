"""Guesses about a test that waits although its instance has nothing to do, and no job has failed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.plugin.findings.causes.errors import USE_ENVIRON
from pytest_flux.plugin.findings.causes.jobs import some_jobs
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_MOST_FILES = 5


def find(instance: FluxInstance, since: float, *, has_environ: bool) -> Iterator[Finding]:
    """The test began at the real time ``since``. Its waiting code ``has_environ`` if it can reach the instance."""
    active = instance.lifecycle.client.jobs.list(
        ["state"], constraint={"and": [{"states": ["active"]}, {"userid": [os.getuid()]}]}
    )
    jobs = instance.jobs
    if not jobs:
        remedy = "if the code has submitted one, check the submission's errors" + f", and {USE_ENVIRON}" * (
            not has_environ
        )
        yield Finding("no-jobs", "no job has reached this instance", remedy, is_guess=True)
    elif {job.id for job in jobs}.isdisjoint(job["id"] for job in active) and all(
        job.status == "COMPLETED" for job in some_jobs(instance)
    ):
        yield _all_completed(instance, jobs[-1].cwd or "", since)


def _all_completed(instance: FluxInstance, directory: str, since: float) -> Finding:
    remedy = "check the condition of the wait. If it needs a file, no job is left to write it"
    with suppress(OSError):
        sandbox = instance.lifecycle.sandbox
        files = _new_files(directory if sandbox is None else sandbox.locate(directory), since)
        remedy += f": the last one ran in {directory} (new files: {files or 'none'})"
        remedy += "" if directory == os.getcwd() else f", and the test runs in {os.getcwd()}"
    if any(program.calls for program in instance.lifecycle.programs):
        remedy += "; a stand-in only creates the files of writes="
    remedy += ". If it polls Flux, a finished job has the state INACTIVE, and only `flux jobs -a` lists it"
    return Finding("all-jobs-completed", "all jobs have completed, but the wait has not ended", remedy, is_guess=True)


def _new_files(directory: str, since: float) -> str:
    names = sorted(name for name in os.listdir(directory) if os.lstat(f"{directory}/{name}").st_mtime >= since)
    return ", ".join(names[:_MOST_FILES]) + ", ..." * (len(names) > _MOST_FILES)
