"""Guesses about a test that waits although its instance has nothing to do, and no job has failed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.plugin.features.causes.errors import USE_ENVIRON
from pytest_flux.plugin.features.causes.jobs import last_error_line, some_jobs
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job

_MOST_FILES = 5
_CHECK_THREAD = "check what should end this wait on an event, queue, future or thread"


def find(instance: FluxInstance, since: float, *, has_environ: bool, awaits_thread: bool) -> Iterator[Finding]:
    """The test began at the real time ``since``. Its waiting code ``has_environ`` if it can reach the instance."""
    constraint = {"and": [{"states": ["active"]}, {"userid": [os.getuid()]}]}
    active = {job["id"] for job in instance.lifecycle.client.jobs.list(["state"], constraint=constraint)}
    jobs = instance.jobs
    if not jobs:
        remedy = "if the code has submitted one, check the submission's errors"
        remedy += "" if has_environ else f", and {USE_ENVIRON}"
        yield Finding("no-jobs", "no job has reached this instance", remedy, is_guess=True)
    elif active.isdisjoint(map(int, jobs)) and all(job.status == "COMPLETED" for job in some_jobs(instance)):
        fact = "all jobs have completed, but the test is still waiting" + " for another thread" * awaits_thread
        if line := last_error_line(jobs[-1]):
            fact += f"; the last job printed `{line}` on stderr"
        remedy = _CHECK_THREAD if awaits_thread else ". ".join(_checks(instance, jobs[-1], since))
        yield Finding("all-jobs-completed", fact, remedy, is_guess=True)


def _checks(instance: FluxInstance, last: Job, since: float) -> Iterator[str]:
    yield "check the condition of the wait"
    with suppress(OSError):
        sandbox, directory = instance.lifecycle.sandbox, last.cwd or ""
        files = _new_files(directory if sandbox is None else sandbox.locate(directory), since) or "none"
        elsewhere = "" if directory == os.getcwd() else f", but the test runs in {os.getcwd()}"
        yield f"If it needs a file, no job is left to write it: the last ran in {directory} (new: {files}){elsewhere}"
    if any(program.calls for program in instance.lifecycle.programs):
        yield "A stand-in only creates the files of writes="
    yield "If it polls Flux, a finished job has the state INACTIVE, and only `flux jobs -a` lists it"
    if instance.lifecycle.history.rejections() is None:
        yield "If a job is missing, check its submission, because real brokers do not record rejections"


def _new_files(directory: str, since: float) -> str:
    names = sorted(name for name in os.listdir(directory) if os.lstat(f"{directory}/{name}").st_mtime >= since)
    return ", ".join(names[:_MOST_FILES]) + ", ..." * (len(names) > _MOST_FILES)
