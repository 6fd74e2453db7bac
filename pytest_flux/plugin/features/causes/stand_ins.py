"""Findings about stand-ins that were not called.

A shell that runs the real program leaves no trace in Flux, and "never called" is just as true of a stand-in that the
test does not need. So this is the one place that looks at the words of a script. They are never enough: a
finding also needs a missing call, and either the real program in a place that the job names, or a script without
branches that has run to its end.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from itertools import filterfalse, pairwise
from string import Template
from typing import TYPE_CHECKING, cast

from pytest_flux.embedded.broker.exec.task_command import program_of
from pytest_flux.environment.stand_ins import shell_list
from pytest_flux.environment.stand_ins.links import find_executable, starts_stand_in
from pytest_flux.findings import Finding
from pytest_flux.instance import peers
from pytest_flux.instance.history.endings import has_lost_node
from pytest_flux.instance.history.missing_programs import only_tasks
from pytest_flux.instance.history.stderr import lineage
from pytest_flux.plugin.features.causes.jobs import (
    find_problems,
    is_mock,
    known_steps,
    started,
    unjudged_jobs,
    unreadable,
)
from pytest_flux.plugin.features.causes.processes import END_THE_INPUT
from pytest_flux.plugin.features.causes.unknown import OF_BYPASS, Unknown
from pytest_flux.sandbox.inside import has_content_of
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job
    from pytest_flux.instance.programs.program import Program

_MAX_SCRIPT = 2**16
_FIRST_OF_SIGNALS = 128
_BEFORE_COMMANDS = {";", "&", "&&", "|", "||", "(", "{", "exec", "time", "if", "then", "else", "do"}
_BRANCHES = {"if", "case", "for", "while", "until", "&", "&&", "||", "{", "<<", "exit", "exec", "goto", "alias"}
_ASSIGNMENT = re.compile(r"(\w+)=(.*)")


def find_unused(instance: FluxInstance) -> Iterator[Finding]:
    """Name the stand-ins that were never called."""
    for name, callers in _callers(instance.lifecycle.injected.programs).items():
        if not callers:
            fact = f"{name} was never called"
            if os.path.isabs(name) and not _is_in_sandbox(instance, name):
                # This is part of the fact, because a guess shows no remedy.
                fact += "; it replaces only the command of a task, unless sandbox= names a directory that contains it"
            yield Finding("stand-in-unused", fact, is_guess=True)


def _is_in_sandbox(instance: FluxInstance, path: str) -> bool:
    sandbox = instance.lifecycle.run.sandbox
    with suppress(OSError, ValueError):
        return sandbox is not None and sandbox.is_private(os.path.dirname(path))
    return False


def find_blocked(instance: FluxInstance) -> Iterator[Finding]:
    """Name the stand-ins that are reading an input which does not end."""
    for program in instance.lifecycle.injected.programs:
        if any(each.is_awaited for each in program._inputs):
            fact = f"the stand-in for {program.name} is waiting for the end of its stdin"
            yield Finding("awaiting-input", fact, END_THE_INPUT)


def expected_in(instance: FluxInstance) -> list[Program]:
    """The stand-ins of other instances that are older than all jobs of this one, and then its own."""
    lifecycle = instance.lifecycle
    found = cast("list[Program]", peers.stand_ins_for(lifecycle))
    others = [each for each in found if each._lifecycle is not lifecycle]
    older = [each for each in others if lifecycle.history not in each._earlier_histories]
    return [*older, *lifecycle.injected.programs]


def find_bypassed(instance: FluxInstance) -> Iterator[Finding | Unknown]:
    """For each stand-in, find the first job that was meant to call it but has not, and the first that may be one."""
    expected = expected_in(instance)
    callers = _callers(expected)
    if not callers:
        return
    programs = {program.name: program for program in reversed(expected)}
    unmissed, all_callers = instance.lifecycle.injected.oldest_programs(), dict(callers)
    guessed: set[str] = set()
    # A bypass can fail a test that has passed, so no job is left out.
    for job in started(instance, unjudged_jobs(instance), OF_BYPASS):
        if isinstance(job, Unknown):
            yield job
            continue
        try:
            for name in [name for name in unmissed if job not in all_callers[name]]:
                if finding := _examine_miss(instance, job, unmissed[name]):
                    del unmissed[name]
                    yield finding
            silent = [name for name, jobs in callers.items() if job not in jobs and not _starts(job, name)]
            words = _words_of(job) if silent else []
            for name in silent:
                finding = _examine(instance, job, programs[name], words, is_called=bool(callers[name]))
                if finding is None or (finding.is_guess and name in guessed):
                    continue
                # Only a certain finding fails the test, so a guess must not end the search.
                if finding.is_guess:
                    guessed.add(name)
                else:
                    del callers[name]
                yield finding
        except OSError as error:
            yield unreadable(job, error, OF_BYPASS)


def repeats_failure(finding: Finding, others: list[Finding]) -> bool:
    """Whether a stand-in was only "bypassed" because its step has failed, which one of ``others`` says already."""
    failure = finding.fact.partition("; ")[2] if finding.code == "stand-in-bypassed" else ""
    return bool(failure) and any(each.fact.startswith(failure) for each in others)


def _callers(programs: list[Program]) -> dict[str, set[Job | None]]:
    callers: dict[str, set[Job | None]] = {}
    # A later stand-in hides an earlier one of the same name.
    for program in programs:
        callers.setdefault(program.name, set()).update(call.job for call in program.calls)
    return dict(sorted(callers.items()))


def _starts(job: Job, name: str) -> bool:
    """Whether the stand-in is a job's command. Without a call, the job was ended before its task could make one."""
    return starts_stand_in(job.command[0], name, job._directory)


def _examine_miss(instance: FluxInstance, job: Job, program: Program) -> Finding | None:
    """Notice a job that names ``program``, and has finished since its creation without calling it."""
    name, created = program.name, program._created
    is_earlier = job._enclosing is None and job.id in created.earlier_jobs
    # In other jobs, a shell or `env` misses a stand-in because of the job's own PATH.
    command = program_of(job.command) if is_earlier else job.command[0]
    end = job._current().t_cleanup
    if not (starts_stand_in(command, name, job._directory) and end and created.precedes(end, is_earlier=is_earlier)):
        return None
    if (not is_earlier and _was_killed(job)) or not _is_meant_for(instance, program, job):
        return None
    if any(each._launches.includes(job) for each in instance.lifecycle.injected.programs if each.name == name):
        return None
    fact = f"job {job} has finished without calling the stand-in for {name}"
    if is_earlier:
        remedy = "call program() before the job is submitted"
        return Finding("stand-in-missed", f"{fact}, which is newer than the job", remedy, job.id)
    return Finding("stand-in-missed", fact, "submit it after program(), with the environment of the instance", job.id)


def _was_killed(job: Job) -> bool:
    """Whether a job may have been ended before its stand-in could report the call."""
    result = job._partial_result()
    if has_lost_node(result):
        return True
    return result.fatal_exception not in (None, "exec") or not 0 <= result.returncode < _FIRST_OF_SIGNALS


def _is_meant_for(instance: FluxInstance, program: Program, job: Job) -> bool:
    """If others use the instance too, their jobs run the real program on purpose."""
    if not program._owners:
        return True
    environ = lineage(job)[0].env
    is_of_process = environ.get(shell_list.VARIABLE) == program._listing.path(instance.lifecycle.run)
    return is_of_process and environ.get(shell_list.OWNER) in program._owners


def _examine(
    instance: FluxInstance, job: Job, program: Program, words: list[str], *, is_called: bool
) -> Finding | None:
    name = program.name
    never = f"{name} was never called, although job {job} names it"
    if not is_called:
        # A test, or an earlier one in the same instance, may run the real program before it creates the stand-in.
        is_older = program._lifecycle is instance.lifecycle and _is_older(job, program)
        if finding := _examine_commands(job, name, never, is_older=is_older):
            return finding._replace(is_guess=True) if is_older else finding
    paths = (os.path.join(job._directory, path) for path in _candidates(name, words, is_called=is_called))
    real = next((path for path in paths if _is_real_program(path) and not _is_hidden(instance, path)), None)
    if real is None and not is_called and _must_have_run(job, name, words):
        real = "the real program"
    if real is not None:
        fact = f"job {job} may have run the real {name}" if is_called else f"{never}; it may have run {real}"
        remedy = "a call by path misses a stand-in, as may one after a change of PATH: use its .path or `flux run`"
        return Finding("stand-in-bypassed", fact, only_tasks(name) if "/" in name else remedy, job.id, is_guess=True)
    return None


def _is_older(job: Job, program: Program) -> bool:
    """Whether a job was submitted before a stand-in existed."""
    created, end = program._created, job._current().t_cleanup
    return job.id in created.earlier_jobs or bool(end and not created.precedes(end, is_earlier=True))


def _examine_commands(job: Job, name: str, never: str, *, is_older: bool) -> Finding | None:
    """Look for a stand-in that was never called among the commands of a job and its steps."""
    guess = None
    for each in (job, *filterfalse(is_mock, known_steps(job))):
        if each.runtime is None:
            # Without resources, it has started no program.
            continue
        command = each.command[0]
        # A step runs the stand-in whatever its PATH is, but may be killed before that has reported the call.
        if command == name and each.status == "FAILED" and (is_older or not _was_killed(each)):
            fact = f"{never}; {find_problems(each)[0].fact}"
            return Finding("stand-in-bypassed", fact, job=job.id)
        if os.path.basename(command) == os.path.basename(name) and not _starts(each, name):
            cause = f"the command of job {each} is {command}: to replace it, call flux_instance.program({command!r})"
            if "/" not in name:
                return Finding("stand-in-bypassed", never, cause, job.id)
            # Different programs may share a base name, as prepare/run.sh and solve/run.sh do.
            guess = guess or Finding(
                "stand-in-bypassed", f"{name} was never called; {cause}", job=job.id, is_guess=True
            )
    return guess


def _commands(words: list[str]) -> set[str]:
    plain = [word for word in words if not _ASSIGNMENT.match(word)]
    return {word for before, word in pairwise([";", *plain]) if before in _BEFORE_COMMANDS}


def _must_have_run(job: Job, name: str, words: list[str]) -> bool:
    """Whether a shell has found some program of this name, as it does after `module load` or `cd`."""
    interpreter = job.script.partition("\n")[0] if job.script else job.command[0]
    return (
        any(word.endswith("sh") for word in interpreter.split())
        and os.path.basename(name) in map(os.path.basename, _commands(words))
        and job.status == "COMPLETED"
        and (_has_refused_step(job, name) or (_BRANCHES.isdisjoint(words) and not find_problems(job)))
    )


def _has_refused_step(job: Job, name: str) -> bool:
    """Whether Flux has refused to run a program as a step. A direct call, even in a branch, is then the fallback."""
    steps = filterfalse(is_mock, known_steps(job))
    return any(each.status == "FAILED" and each.runtime is None and each.command[0] == name for each in steps)


def _candidates(name: str, words: list[str], *, is_called: bool) -> Iterator[str]:
    """The paths that a script may have run instead of the stand-in ``name``."""
    # If other jobs have called the stand-in, an argument is likely to be the command of a step.
    used = _commands(words) if is_called else {word for word in words if not _ASSIGNMENT.match(word)}
    yield from sorted(word for word in used if "/" in word and os.path.basename(word) == os.path.basename(name))
    if name not in used or "/" in name:
        return
    for before, word in pairwise(words):
        if word.startswith("PATH="):
            # The stand-ins are at the front of the previous value.
            added = re.split(r"\$\{?PATH", word.removeprefix("PATH="))[0]
            yield from (os.path.join(place, name) for place in added.split(":") if place)
        elif before in (".", "source") and os.path.basename(word) == "activate":
            yield os.path.join(os.path.dirname(word), name)


def _is_real_program(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK) and find_executable(path) is None


def _is_hidden(instance: FluxInstance, path: str) -> bool:
    """Whether the sandbox has nothing, or a stand-in, in the place of a real program."""
    sandbox = instance.lifecycle.run.sandbox
    if sandbox is None:
        return False
    with suppress(OSError):
        place = sandbox.locate(path)
        is_stand_in = any(has_content_of(place, program.path) for program in instance.lifecycle.injected.programs)
        return is_stand_in or not _is_real_program(place)
    return True


def _words_of(job: Job) -> list[str]:
    """The words of a job's script with their variables expanded, and ``;`` before each line.

    ``history/scripts/tokens.py`` would hide the programs in ``$(...)`` and in here-documents.
    """
    script, words = _script_of(job), []
    # The environment takes a request of its own.
    variables = {**job.env, "PWD": job._directory} if "$" in script else {}
    for line in script.replace("\\\n", "").splitlines():
        lexer = shlex.shlex(f"; {line}", posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        # A quotation may continue on the next line.
        with suppress(ValueError):
            for word in lexer:
                words.append(Template(word).safe_substitute(variables, PATH="$PATH"))
                if assignment := _ASSIGNMENT.match(words[-1]):
                    variables[assignment[1]] = assignment[2]
    return words


def _script_of(job: Job) -> str:
    """A batch script, the argument of ``sh -c``, or a command and its script (``./run.sh``, ``sh run.sh``)."""
    command = job.command
    if job.script or (command[0].endswith("sh") and command[1:2] in (["-c"], ["-lc"])):
        return job.script or "".join(command[2:3])
    texts = [shlex.join(command)]
    for path in filter(os.path.isfile, (os.path.join(job._directory, word) for word in command[:2])):
        with suppress(OSError), open(path, "rb") as file:
            if b"\0" not in (data := file.read(_MAX_SCRIPT)):
                texts.append(data.decode(errors="replace"))
    return "\n".join(texts)
