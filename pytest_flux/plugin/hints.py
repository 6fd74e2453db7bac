"""Hints about how our own features may have changed a test's result. Each appears only where it can apply."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING

from pytest_flux.simtime import reports
from pytest_flux.system import following, stand_in
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job

_TIMEOUT = 2.0
_MAX_SCRIPT = 2**16
_MAX_JOBS_FOR_PYTHON = 200
_CANNOT_EXECUTE = (126, 127)
_COMMENT = re.compile(r"(^|\s)#(?!!).*")
_PYTHON = re.compile(r"python[\d.]*")
_BLOCKED_LIBFLUX = (
    "A guest cannot use the bindings of an installed Flux, which would connect to the real cluster.",
    "Install 'pytest-flux[bindings]', keep the installed ones off Python's path, and pass",
    "--flux-broker=embedded so that no earlier test imports them.",
)


def of_failure(instance: FluxInstance, log: str, error: str) -> dict[str, list[str]]:
    """The hints for a failed test, by title. ``log`` is the instance's log during the test."""
    found = {}
    if names := _uncalled(instance):
        found["stand-ins that were never called"] = [", ".join(sorted(names)), *bypasses(instance)]
    if instance.settings.clock is not None:
        logged = [*reports.find_reports(log), *reports.find_reports(log, reports.EXPIRED)]
        found["virtual time"] = [*logged, *_collect(instance, _python_off_the_clock(instance))]
    # This error comes from our guard in system/login_node.py.
    if instance.settings.role == "guest" and "Unable to connect to Flux: Invalid argument" in error:
        found["import flux"] = list(_BLOCKED_LIBFLUX)
    return found


def bypasses(instance: FluxInstance) -> list[str]:
    """A line for each stand-in that was never called, although the command or script of a started job names it."""
    names = _uncalled(instance)
    return _collect(instance, _bypasses(instance, names)) if names else []


def _uncalled(instance: FluxInstance) -> set[str]:
    programs = instance.lifecycle.programs
    # A later stand-in hides an earlier one of the same name.
    return {program.name for program in programs} - {program.name for program in programs if program.calls}


def _collect(instance: FluxInstance, lines: Iterator[str]) -> list[str]:
    """Run a search of the jobs. The test may have broken the instance in any way."""
    found: list[str] = []
    if instance.is_running and not instance.lifecycle.suspended:
        with suppress(Exception), instance.lifecycle.history.answering_within(_TIMEOUT):
            found.extend(lines)
    return found


def _bypasses(instance: FluxInstance, names: set[str]) -> Iterator[str]:
    for job in _started(instance.jobs):
        words = _words_of(job)
        if job.status != "COMPLETED":
            # A task's own command finds the stand-in, so this task has not got that far.
            words.difference_update(job.command[:1])
        for name in sorted(names & words):
            way = f"use `flux run {name}` or the stand-in's .path instead of an absolute path or a changed PATH"
            yield f"{name} was never called, although job {job} names it; if the real program ran, {way}"
        if not (names := names - words):
            return


def _python_off_the_clock(instance: FluxInstance) -> Iterator[str]:
    stand_ins = {program.name for program in instance.lifecycle.programs}
    for job in islice(_started(instance.jobs), _MAX_JOBS_FOR_PYTHON):
        if any(map(_PYTHON.fullmatch, _words_of(job) - stand_ins)) and following.VARIABLE not in job.env:
            way = "submit the job and wait for it inside `with clock.follow(processes=True)`"
            yield f"Python in job {job} sees the real date and sleeps in real time; to change that, {way}"
            return


def _started(jobs: Iterable[Job]) -> Iterator[Job]:
    """The jobs whose shells got as far as starting tasks, including those in nested instances."""
    for job in jobs:
        result = job._so_far()
        has_shell_failed = result.values.get("exception_type") == "exec" and result.returncode not in _CANNOT_EXECUTE
        if job.runtime is not None and not has_shell_failed:
            yield job
            with suppress(OSError):
                yield from _started(job.jobs)


def _words_of(job: Job) -> set[str]:
    """The words and file names in a batch script, or in a command and its script (``./run.sh``, ``sh run.sh``)."""
    texts = [job.script or "\n".join(job.command)]
    for word in job.command[:2]:
        path = os.path.join(job.cwd or "", word)
        if os.path.isfile(path) and not os.path.islink(path + stand_in.LINK_SUFFIX):
            with suppress(OSError), open(path, "rb") as file:
                if b"\0" not in (data := file.read(_MAX_SCRIPT)):
                    texts.append(data.decode(errors="replace"))
    return set(map(os.path.basename, re.findall(r"[\w.+@/-]+", _COMMENT.sub("", "\n".join(texts)))))
