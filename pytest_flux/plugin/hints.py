"""Explain a test's result: what went wrong out of its sight, and how our own features may have changed it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import TYPE_CHECKING

from pytest_flux.instance.history.missing_programs import only_tasks
from pytest_flux.instance.history.problems import find_problems, first_lines
from pytest_flux.system import following, stand_in
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job

_TIMEOUT = 2.0
_MAX_SCRIPT = 2**16
_MAX_JOBS = 200
_CANNOT_EXECUTE = (126, 127)
_COMMENT = re.compile(r"(^|\s)#(?!!).*")
_WORD = re.compile(r"[\w.+@/-]+")
_COMMAND = re.compile(
    rf"(?:^|[;&|(]|\b(?:exec|time|then|else|do) )[ \t]*(?:\w+=\S* +)*({_WORD.pattern})", re.MULTILINE
)
_PYTHON = re.compile(r"python[\d.]*")
_BLOCKED_LIBFLUX = (
    "A guest cannot use the bindings of an installed Flux, which would connect to the real cluster.",
    "A program has found them before ours: keep the first entries of the PYTHONPATH that the instance has set.",
)


def of_failure(instance: FluxInstance, log: str, error: str) -> dict[str, list[str]]:
    """The hints for a failed test, by title. ``log`` is the instance's log during the test."""
    if instance.is_running and instance.is_suspended:
        return {}
    rejections = [str(each) for each in instance.lifecycle.history.rejections() or ()]
    problems = _collect(instance, _problems(instance))
    found = {
        "rejected submissions": first_lines(rejections),
        # The error of Job.check() lists them already.
        "problems in jobs": first_lines(text for text in problems if text not in error and text not in rejections),
        "stand-ins that were never called": sorted(_uncalled(instance)),
        "stand-ins that may have been bypassed": [
            line for line in bypasses(instance) if not line.endswith(tuple(problems))
        ],
    }
    if instance.settings.clock is not None:
        found["virtual time"] = [*_collect(instance, _python_off_the_clock(instance))]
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


def _problems(instance: FluxInstance) -> Iterator[str]:
    """The problems that the stories of failed jobs do not show, or show without a remedy."""
    for job in instance.jobs[:_MAX_JOBS]:
        # Reading the output of all other jobs could take long.
        if job._current().is_instance or job.returncode in _CANNOT_EXECUTE:
            yield from (str(problem) for problem in find_problems(job) if problem.code != "job-failed")


def _never_called(instance: FluxInstance) -> Iterator[str]:
    names = _uncalled(instance)
    for job in _started(instance.jobs) if names else ():
        # A fixture may create more stand-ins than one test needs, so only those that a job mentions are reported.
        words = _names_in(job, _WORD)
        named = {name for name in names if os.path.basename(name) in words}
        if job.status != "COMPLETED":
            # A task's own command finds the stand-in, so this task has not got that far.
            named.difference_update(job.command[:1])
        for name in sorted(named):
            yield f"{name} was never called, although job {job} names it; {_cause(job, name)}"
        if not (names := names - named):
            return


def _called_only_by_others(instance: FluxInstance) -> Iterator[str]:
    """If calls could have found the real program too, look for a job that ran the command without making a call."""
    programs = instance.lifecycle.programs
    for name in sorted({program.name for program in programs}):
        calls = [call for program in programs if program.name == name for call in program.calls]
        if "/" in name:
            places = {call.cwd for call in calls}
        else:
            places = {place for call in calls for place in call.env.get("PATH", "").split(os.pathsep)}
        if any(_is_real(os.path.join(place, name)) for place in places):
            callers = {call.job for call in calls}
            for job in _started(instance.jobs):
                is_silent = job not in callers and job.command[0] != name
                if is_silent and os.path.basename(name) in _names_in(job, _COMMAND):
                    yield f"job {job} may have run the real {name}; {_reach(name)}"
                    break


def _is_real(path: str) -> bool:
    return os.path.isfile(path) and not os.path.islink(os.path.realpath(path) + stand_in.LINK_SUFFIX)


def _cause(job: Job, name: str) -> str:
    """Say what happened in a job instead of a call of the stand-in ``name``."""
    for each in _started([job]):
        command = each.command[0]
        if command != name and os.path.basename(command) == os.path.basename(name):
            return f"the command of job {each} is {command}: to replace it, call flux_instance.program({command!r})"
    problems = [str(problem) for problem in find_problems(job)]
    if problems:
        return next((text for text in problems if os.path.basename(name) in text), problems[0])
    if job.state != "INACTIVE":
        # An unfinished job is listed too, because it may be running the real program right now.
        return f"the job ({job.status}) may just not have got that far"
    return f"the job had no errors, so it skipped the call or ran the real program; {_reach(name)}"


def _reach(name: str) -> str:
    if "/" in name:
        return only_tasks(name)
    return "a direct call by path, or after a change of PATH, misses a stand-in: use its .path or `flux run`"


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
        if _is_real(path):
            with suppress(OSError), open(path, "rb") as file:
                if b"\0" not in (data := file.read(_MAX_SCRIPT)):
                    texts.append(data.decode(errors="replace"))
    return _COMMENT.sub("", "\n".join(texts))
