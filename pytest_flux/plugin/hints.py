"""Hints about how our own features may have changed a test's result. Each appears only where it can apply."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import TYPE_CHECKING

from pytest_flux.simtime import reports
from pytest_flux.system import following, stand_in
from pytest_flux.system.login_shell import LOGIN_SHELL
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job

_TIMEOUT = 2.0
_MAX_SCRIPT = 2**16
_MAX_JOBS = 200
_NOT_FOUND = 127
_CANNOT_EXECUTE = (126, _NOT_FOUND)
_COMMENT = re.compile(r"(^|\s)#(?!!).*")
_WORD = re.compile(r"[\w.+@/-]+")
_COMMAND = re.compile(
    rf"(?:^|[;&|(]|\b(?:exec|time|then|else|do) )[ \t]*(?:\w+=\S* +)*({_WORD.pattern})", re.MULTILINE
)
_PYTHON = re.compile(r"python[\d.]*")
_BYPASS = "an absolute path, or a direct call after a change of PATH, misses a stand-in: use its .path or `flux run`"
_BLOCKED_LIBFLUX = (
    "A guest cannot use the bindings of an installed Flux, which would connect to the real cluster.",
    "Install 'pytest-flux[bindings]', keep the installed ones off Python's path, and pass",
    "--flux-broker=embedded so that no earlier test imports them.",
)


def of_failure(instance: FluxInstance, log: str, error: str) -> dict[str, list[str]]:
    """The hints for a failed test, by title. ``log`` is the instance's log during the test."""
    if instance.is_running and instance.is_suspended:
        return {}
    found = {
        "stand-ins that were never called": sorted(_uncalled(instance)),
        "PATH": _collect(instance, _lost_in_login_shell(instance)) or bypasses(instance),
    }
    if instance.settings.clock is not None:
        logged = [*reports.find_reports(log), *reports.find_reports(log, reports.EXPIRED)]
        found["virtual time"] = [*logged, *_collect(instance, _python_off_the_clock(instance))]
    # This error comes from our guard in system/login_node.py.
    if instance.settings.role == "guest" and "Unable to connect to Flux: Invalid argument" in error:
        found["import flux"] = list(_BLOCKED_LIBFLUX)
    return found


def bypasses(instance: FluxInstance) -> list[str]:
    """A line for each stand-in that a started job names, but did not call."""
    return _collect(instance, chain(_never_called(instance), _called_only_by_others(instance)))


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


def _never_called(instance: FluxInstance) -> Iterator[str]:
    names = _uncalled(instance)
    for job in _started(instance.jobs) if names else ():
        words = _names_in(job, _WORD)
        if job.status != "COMPLETED":
            # A task's own command finds the stand-in, so this task has not got that far.
            words.difference_update(job.command[:1])
        for name in sorted(names & words):
            yield f"{name} was never called, although job {job} names it; {_cause(job)}"
        if not (names := names - words):
            return


def _called_only_by_others(instance: FluxInstance) -> Iterator[str]:
    """If calls had the real program on their PATH too, look for a job that ran the command without making a call."""
    programs = instance.lifecycle.programs
    for name in sorted({program.name for program in programs}):
        calls = [call for program in programs if program.name == name for call in program.calls]
        paths = {f"{place}/{name}" for call in calls for place in call.env.get("PATH", "").split(os.pathsep)}
        if any(os.path.isfile(path) and not os.path.islink(path + stand_in.LINK_SUFFIX) for path in paths):
            callers = {call.job for call in calls}
            for job in _started(instance.jobs):
                if job not in callers and job.command[0] != name and name in _names_in(job, _COMMAND):
                    yield f"job {job} may have run the real {name}; {_cause(job)}"
                    break


def _cause(job: Job) -> str:
    # An unfinished job is listed too, because it may be running the real program right now.
    if job.status in ("COMPLETED", "FAILED"):
        return _BYPASS
    return f"the job ({job.status}) may just not have got that far; otherwise, {_BYPASS}"


def _lost_in_login_shell(instance: FluxInstance) -> Iterator[str]:
    for job in islice(_started(instance.jobs), _MAX_JOBS):
        if job.returncode == _NOT_FOUND and re.search(LOGIN_SHELL, _text_of(job)):
            yield f"Job {job} could not find a command in a login shell, whose profile may have replaced PATH."
            yield "For an installed `flux`, add its directory in the profile, or use broker='embedded'."
            yield "For stand-ins, use bash; if the profile sets BASH_ENV, also start pytest from a login shell."
            return


def _python_off_the_clock(instance: FluxInstance) -> Iterator[str]:
    stand_ins = {program.name for program in instance.lifecycle.programs}
    for job in islice(_started(instance.jobs), _MAX_JOBS):
        if any(map(_PYTHON.fullmatch, _names_in(job, _WORD) - stand_ins)) and following.VARIABLE not in job.env:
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


def _names_in(job: Job, pattern: re.Pattern[str]) -> set[str]:
    return set(map(os.path.basename, pattern.findall(_text_of(job))))


def _text_of(job: Job) -> str:
    """A batch script, or a command and its script (``./run.sh``, ``sh run.sh``), without comments."""
    texts = [job.script or " ".join(job.command)]
    for word in job.command[:2]:
        path = os.path.join(job.cwd or "", word)
        if os.path.isfile(path) and not os.path.islink(path + stand_in.LINK_SUFFIX):
            with suppress(OSError), open(path, "rb") as file:
                if b"\0" not in (data := file.read(_MAX_SCRIPT)):
                    texts.append(data.decode(errors="replace"))
    return _COMMENT.sub("", "\n".join(texts))
