"""Everything that went wrong in a job and inside it, for ``Job.check()`` and the reports.

Flux gives a batch job the exit code of its script's last line, so a COMPLETED job may never have started its
application. The evidence is in three places: the results of its steps, the rejected submissions, and the errors that
a shell printed for lines that never reached Flux. The text of the script is not evidence, and is not read.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client.job_follow import JobResult
from pytest_flux.client.story import tell
from pytest_flux.instance.history.output_files import add_files
from pytest_flux.protocol.job_request import counted
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails
    from pytest_flux.system.rejection_log import Rejection

_MAX_LINES = 20
_MAX_STORIES = 5
_NOT_FOUND = 127

_CANNOT_START = re.compile(r"start failed: (.+): (?:No such file or directory|Permission denied)")
"""The note of the exception that a job shell raises for a missing program."""

_TOO_MANY_TASKS = "real tasks at a time"
"""Part of the note for a job that is too large for fake nodes. Such a job fails before its program is looked up."""

# A shell starts its messages with the name of the script, and a line number.
_SHELL = r"[^:]+: (?:line )?\d+: "
_MISSING = [
    re.compile(rf"{_SHELL}(?:exec: )?([^:]+): (?:command not found|not found|No such file or directory)"),
    re.compile(r"\S+: (?:line \d+: )?([^:]+): command not found"),
    re.compile(r"\S+:\d+: (?:command not found|no such file or directory): (.+)"),
    re.compile(r"(\S+): Command not found\."),
]
"""The messages of bash, dash, zsh and csh about a program that does not exist. Bash says the same about files."""

_OTHER_ERRORS = re.compile(
    rf"{_SHELL}(?:cd: .+|.+: (?:No such file.*|Directory nonexistent|Permission denied))"
    r"|flux: `.*' is not a flux command.*"
)
_SUBMISSION_ERROR = re.compile(
    r"flux[- ](?:alloc|batch|bulksubmit|run|submit): (?:ERROR|error): .+|(?:cc=\d+: )?\[Errno \d+\] .+"
)
"""The messages of flux-core's commands. They are the only trace of a rejection on real brokers."""

_LABEL = re.compile(r"^(?: *\d+: )+")
"""The task ranks that ``--label-io`` puts before each line."""


class Problem(NamedTuple):
    """One line about a thing that went wrong, and the job in which it did.

    It ``is_obvious`` if it only repeats the result of a top-level job.
    """

    job: JobDetails
    text: str
    is_obvious: bool = False


def find_problems(job: JobDetails) -> list[Problem]:
    """Return the problems of a job and of everything inside it so far, causes before effects."""
    outermost = job
    while outermost._enclosing is not None:
        outermost = outermost._enclosing
    source = outermost._source
    rejections = source.rejections()
    if rejections is not None and outermost.id not in source.ids():
        # A fixture of a wider scope ran the job, and each test starts a new record.
        rejections = None
    return list(_Search(rejections, source.stand_ins()).of(job))


class _Search:
    """``rejections`` is None if they were not recorded; ``stand_ins`` has their names."""

    def __init__(self, rejections: Sequence[Rejection] | None, stand_ins: Iterable[str]) -> None:
        self._rejections = rejections
        self._stand_ins = set(stand_ins)
        # `flux run` copies the errors of a step to the script's output, and loops repeat them.
        self._seen: set[str] = set()

    def of(self, job: JobDetails, *, is_abandoned: bool = False) -> Iterator[Problem]:
        """Yield the problems of a job. It ``is_abandoned`` if its instance has exited."""
        result = job._so_far()
        has_finished = result.state == "INACTIVE"
        yield from (Problem(job, str(each)) for each in self._rejections or () if each.jobid == job.id)
        if has_finished:
            yield from (Problem(job, text) for text in self._printed_errors(job))
        for step in job.jobs:
            yield from self.of(step, is_abandoned=has_finished or is_abandoned)
        if not result.succeeded and (has_finished or is_abandoned):
            kind = "job" if job._enclosing is None else "step"
            text = f"{kind} {job} ({job.name}) {_failure(job, result)}"
            advice = self._advice(job, text)
            yield Problem(job, f"{text}; {advice}" if advice else text, is_obvious=kind == "job" and not advice)

    def _advice(self, job: JobDetails, failure: str) -> str:
        """Name the stand-in that a failed job lacks; empty if it has failed for another reason."""
        program, *arguments = job.command
        if missing := _CANNOT_START.search(failure):
            return self._remedy(missing[1], is_task=True)
        if program in self._stand_ins:
            return ""
        if _TOO_MANY_TASKS in failure:
            return f"its command is {program}; {self._remedy(program, is_task=True)}"
        wrapped = [word for word in arguments if "/" in word and word in self._stand_ins]
        if wrapped and job._so_far().returncode == _NOT_FOUND:
            return f"{program} cannot start the stand-in for {wrapped[0]}; {self._remedy(program, is_task=True)}"
        return ""

    def _printed_errors(self, job: JobDetails) -> Iterator[str]:
        for line in _stderr_of(job).splitlines():
            line = _LABEL.sub("", line)
            missing = next(filter(None, (pattern.fullmatch(line) for pattern in _MISSING)), None)
            is_rejection = self._rejections is None and _SUBMISSION_ERROR.fullmatch(line)
            if (missing or is_rejection or _OTHER_ERRORS.fullmatch(line)) and line not in self._seen:
                self._seen.add(line)
                text = f"job {job} printed `{re.sub(r'^/[^ :]*/', '', line)}`"
                # A shell reports a plain name in this way only if it is that of a file, not of a program.
                if missing and ("/" in missing[1] or not line.endswith("directory")):
                    text += f"; {self._remedy(missing[1], is_task=False)}"
                yield text

    def _remedy(self, name: str, *, is_task: bool) -> str:
        """Say how a test can supply the program ``name``."""
        if "/" in name and not is_task:
            return f"if this is a program, note that {only_tasks(name)}"
        if name == "flux":
            return "PATH was replaced, as by a login shell's profile: add `flux` there, or use broker='embedded'"
        if name in self._stand_ins:
            return "it has a stand-in, but PATH was replaced, as by a login shell's profile: use the stand-in's .path"
        text = f"to replace it, call flux_instance.program({name!r})"
        similar = difflib.get_close_matches(name, self._stand_ins, n=1)
        return f"{text} (there is a stand-in for {similar[0]!r})" if similar else text


def _failure(job: JobDetails, result: JobResult) -> str:
    if result.status == "TIMEOUT":
        return "exceeded its time limit" + (f" of {job.time_limit}" if job.time_limit else "")
    if result.status != "FAILED":
        text = "was canceled" if result.status == "CANCELED" else f"did not finish ({result.state})"
        if job._enclosing is not None and job._enclosing._so_far().succeeded:
            text += "; a script must wait for the steps that it submits, as with `flux queue drain`"
        return text
    if result.exception is None or result.fatal_exception is None:
        return f"failed with exit code {result.exit_code}"
    text = f"failed: {result.exception[2] or result.fatal_exception}"
    if result.fatal_exception == "alloc" and job._enclosing is not None:
        # Fluxion does not say which resource is lacking.
        text += f"; it requests {_size(job)}, in a job of {_size(job._enclosing)}"
    return text


def _size(job: JobDetails) -> str:
    counts = {"node": job.nodes, "core": job.cores, "GPU": job.gpus}
    return ", ".join(counted(count, noun) for noun, count in counts.items() if count)


def only_tasks(path: str) -> str:
    """Explain what to do about a path that is called directly."""
    return (
        f"program({path!r}) replaces only the command of a task: start it with `flux run`, "
        "or make the path a link to the stand-in's .path"
    )


def _stderr_of(job: JobDetails) -> str:
    """The stderr of a finished job. It is empty if the job never ran, or if its output is gone."""
    with suppress(OSError):
        output = job._source.ask(job.id, lambda flux: flux.jobs.output(job.id))
        output.redirects = [
            each for each in output.redirects if each["stream"] == "stderr" and each["path"] != os.devnull
        ]
        add_files(output, job)
        return output.stderr.decode(errors="replace")
    return ""


def first_lines(texts: Iterable[str]) -> list[str]:
    """Drop repetitions, and shorten a list that would hide the rest of a report."""
    lines = list(dict.fromkeys(texts))
    return lines if len(lines) <= _MAX_LINES else [*lines[:_MAX_LINES], f"and {len(lines) - _MAX_LINES} more"]


def describe(job: JobDetails, problems: Sequence[Problem]) -> str:
    """List the problems, followed by the stories of ``job`` and of the first steps that have any."""
    lines = first_lines(problem.text for problem in problems)
    for each in list(dict.fromkeys([job, *(problem.job for problem in problems)]))[:_MAX_STORIES]:
        if (flux := each._source.connection_for(each.id)) is not None:
            lines += ["", f"{'job' if each == job else 'step'} {each}: {tell(flux, each.id, with_steps=False)}"]
    return "\n".join(lines)
