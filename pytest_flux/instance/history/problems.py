"""Everything that went wrong in a job and inside it, for ``Job.check()`` and the reports.

Flux gives a batch job the exit code of its script's last line, so a COMPLETED job may never have started its
application. The evidence is in four places: the results of its steps, the rejected submissions, the errors that a
shell printed for lines that never reached Flux, and the failed commands that bash has recorded (``scripts/``).
"""

from __future__ import annotations

import errno
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client.job_follow import JobFailed, JobResult
from pytest_flux.client.story import tell
from pytest_flux.findings import Finding, log, report
from pytest_flux.instance.history.endings import USE_PARENT, find_cause, is_resubmission
from pytest_flux.instance.history.missing_programs import (
    describe_existing,
    remedy_for,
    remedy_for_dash,
    remedy_for_task,
)
from pytest_flux.instance.history.scripts.job_scripts import JobScripts
from pytest_flux.instance.history.scripts.languages import languages_of, translate
from pytest_flux.instance.history.scripts.records import Failure, Records
from pytest_flux.instance.history.scripts.timers import Jumps
from pytest_flux.instance.history.shared_files import SharedFiles
from pytest_flux.instance.history.shell_errors import (
    ENDLESS_HERE_DOCUMENT,
    ShellError,
    parse_shell_error,
    possible_errors,
    shell_of,
    unlabeled_lines,
    without_directory,
)
from pytest_flux.instance.history.stderr import lineage, read_stderr, unopened_files
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_request import counted
from pytest_flux.sandbox.reports import READ_ONLY_REMEDY

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails

_MAX_LINES = 20
_MAX_STORIES = 5
_NOT_FOUND = 127
_ROUNDING = timedelta(seconds=2)
"""Fluxion counts whole seconds, in an allocation and again in its step."""
_READ_ONLY = "Read-only file system"
_KEEP_FILE = "send it to a file that stays in place, with --error=PATH"
_END_DOCUMENT = "any later commands did not run: put the end marker alone on a line, without spaces"
_EXPECT_FAILURE = "if that is expected, end the command with `|| true`, or pass ignore= to check()"
_USE_DATE = "measure time with `date +%s`, which follows the clock"
_USE_STATUS = "save `$?` at the start of the trap, and pass it to `exit`"
_USE_FILE = "to check its commands, put them in a script file"
_USE_ERREXIT = "add `set -e` to the script, and then pass ignore='not fully watched' to check()"

_CANNOT_START = re.compile(r"start failed: (.+): (?:No such file or directory|(Permission denied))")
"""The note of the exception that a job shell raises for a missing program."""

_EXEC_ERROR = re.compile(
    r"flux-exec: Error: rank \d+: (.+?): (?:error launching process: )?(No such file or directory|Permission denied)$"
)

_UNKNOWN_SUBCOMMAND = re.compile(r"flux: `.*' is not a flux command.*")
_SUBMISSION_ERROR = re.compile(
    r"flux[- ](?:alloc|batch|bulksubmit|run|submit): (?:ERROR|error): .+|(?:cc=\d+: )?\[Errno \d+\] .+"
)
"""The messages of flux-core's commands. They are the only trace of a rejection on real brokers."""

_FLUX_ERROR = re.compile(f"{_UNKNOWN_SUBCOMMAND.pattern}|{_SUBMISSION_ERROR.pattern}")


class Problems(NamedTuple):
    """The problems that were ``found`` in a job, and the reasons why those of steps or in stderr may be missing."""

    found: list[Finding]
    unknown_steps: list[str]
    unknown_stderr: list[str]


def examine(job: JobDetails, records: Records | None = None) -> Problems:
    """Search a job and everything inside it so far, causes before effects. Several searches may share ``records``."""
    search = _Search(job, records=records)
    found = [finding for _, finding in search.of(job)]
    return Problems(found, [str(error.strerror) for error in search.unknown_steps], search.unknown_stderr)


def find_problems(job: JobDetails) -> list[Finding]:
    """Return the problems that :func:`examine` finds."""
    return examine(job).found


def compile_patterns(ignore: object) -> list[re.Pattern[str]]:
    """Return the regular expressions of ``check(ignore=...)``. Raises TypeError and ValueError."""
    patterns = []
    if isinstance(ignore, (str, bytes)) or not isinstance(ignore, Iterable):
        ignore = [ignore]
    for each in ignore:
        if not isinstance(each, (str, re.Pattern)) or not isinstance(getattr(each, "pattern", each), str):
            raise TypeError(f"check(): invalid ignore={each!r}: expected a regular expression or a list of them")
        try:
            patterns.append(re.compile(each))
        except re.error as error:
            raise ValueError(f"check(): invalid ignore={each!r}: {error}; use re.escape() for plain text") from None
        if patterns[-1].search(""):
            raise ValueError(f"check(): ignore={each!r} matches every problem; use re.escape() for plain text")
    return patterns


def check(job: JobDetails, result: JobResult, *, strict: bool | None, ignore: Sequence[re.Pattern[str]]) -> None:
    """Raise JobFailed if a finished job has problems. Otherwise report any reasons to doubt its success."""
    if strict and not job._source.watches_scripts():
        raise RuntimeError(
            "check(strict=True) cannot see failed commands with watch_scripts=False (--flux-watch-scripts=false): "
            "pass watch_scripts=True to the marker or fixture, or call check() without strict=True"
        )
    search = _Search(job, strict=strict, ignore=ignore)
    if problems := list(search.of(job)):
        error = JobFailed(result, _describe(job, problems))
        error._findings = [finding for _, finding in problems]
        raise error
    if search.unknown_steps:
        raise search.unknown_steps[0]
    if strict and search.lacks_records:
        fact = f"check(strict=True) may have missed failed commands, because the records of job {job} are gone"
        remedy = "check a job before a restart, and before the end of the test or fixture that has submitted it"
        search.doubts.append(Finding("not-examined", fact, remedy, job.id))
    if gaps := [gap for gap in dict.fromkeys(search.gaps) if not search.ignores(gap)]:
        advice = "To accept this, match it with ignore=, or call check() without strict=True."
        lines = ["check(strict=True) cannot tell whether a command has failed:", *gaps[:_MAX_LINES], advice]
        raise RuntimeError("\n".join(lines))
    for doubt in search.doubts:
        if not search.ignores(doubt.fact) and not report(doubt):
            print(f"pytest-flux: {doubt}", file=sys.stderr)


class _Search:
    """One search of ``job``. ``doubts`` receives the findings that do not fail a check.

    ``strict`` is the argument of ``Job.check()``. If it is true, ``gaps`` receives the reasons why the search may
    have missed a failed command.
    """

    def __init__(
        self,
        job: JobDetails,
        *,
        strict: bool | None = False,
        ignore: Sequence[re.Pattern[str]] = (),
        records: Records | None = None,
    ) -> None:
        self._is_strict = bool(strict)
        self._finds_programs = strict is None
        self._ignore = ignore
        outermost = lineage(job)[0]
        self._source = outermost._source
        self._outermost = outermost.id
        self._rejections = self._source.rejections(outermost.id)
        self._stand_ins = set(self._source.stand_ins())
        self._late_stand_ins = self._source.late_stand_ins(outermost.id)
        # `flux run` copies the errors of a step to the script's output.
        self._seen: set[str] = set()
        # The lines of scripts that have a message, and need no second report as a failed command.
        self._reported: set[tuple[str, int]] = set()
        self._records = records or Records(self._source.spools)
        self._scripts_of = cache(partial(JobScripts, records=self._records))
        self._files = SharedFiles(job)
        self.doubts: list[Finding] = []
        self.gaps: list[str] = []
        self.unknown_steps: list[FluxError] = []
        self.unknown_stderr: list[str] = []

    @cached_property
    def lacks_records(self) -> bool:
        """Whether the instance keeps records, but no longer has those of the job. This takes requests."""
        return self._source.spools is not None and not self._source.has_records_of(self._outermost)

    @cached_property
    def _jumps(self) -> Jumps | None:
        """None if scripts have left no records, or the instance is gone."""
        with suppress(OSError):
            return None if self._source.spools is None else Jumps(self._source.rundirs()[-1])
        return None

    @property
    def _has_record(self) -> bool:
        """Whether the job's rejections have been recorded."""
        return self._rejections is not None and not self.lacks_records

    def _steps_of(self, job: JobDetails) -> Sequence[JobDetails]:
        """If the steps are unknown, go on: the job may have problems of its own."""
        try:
            return job.jobs
        except FluxError as error:
            # The other errors say what the test needs, or what has removed the records.
            if error.errnum != errno.ENODATA:
                raise
            self.unknown_steps.append(error)
            return []

    def ignores(self, fact: str, before: int = sys.maxsize) -> bool:
        """Whether the test expects a problem. The match must start ``before`` this index."""
        return any((match := pattern.search(fact)) and match.start() < before for pattern in self._ignore)

    def of(self, job: JobDetails, *, is_abandoned: bool = False) -> Iterator[tuple[JobDetails, Finding]]:
        """Yield each problem with the job that has it. A job ``is_abandoned`` if its instance has exited."""
        result, times = job._partial_result(), job._current()
        has_finished = result.state == "INACTIVE"
        started = times.t_run or times.t_submit
        for rejection in self._rejections or ():
            if rejection.jobid == job.id and self._has_record and not self.ignores(str(rejection)):
                remedy = USE_PARENT if is_resubmission(job, rejection) else ""
                yield job, Finding("rejected-submission", str(rejection), remedy, job.id, started)
        if times.t_run is not None:
            printed = self._printed_errors(job, has_finished=has_finished)
            for finding in (*printed, *self._failed_commands(job), *self._real_timers(job)):
                if not self.ignores(finding.fact):
                    yield job, finding._replace(job=job.id, when=started)
        for step in self._steps_of(job):
            yield from self.of(step, is_abandoned=has_finished or is_abandoned)
        if not result.succeeded and (has_finished or is_abandoned):
            failure = self._failure(job, result)
            has_exited = result.status == "FAILED" and result.fatal_exception is None
            # An error that the shell has printed, such as an unset variable, may have ended the script.
            may_guess = not self._reported
            place = self._scripts_of(job).place_of_exit(result.exit_code, may_guess=may_guess) if has_exited else ""
            fact = f"{failure.fact} {place}" if place else failure.fact
            # A pattern for a command that may fail must not hide that the script has stopped there.
            is_ignored = self.ignores(fact, before=len(failure.fact))
            if result.status == "TIMEOUT" and not is_ignored:
                # A pattern may name the limit that a step has requested, even if its allocation has cut it off.
                is_ignored = self.ignores(failure.fact.replace(_describe_timeout(job), _describe_own_limit(job)))
            if not is_ignored:
                cause = find_cause(job, result)
                # A pattern may describe the failure with its cause or without it.
                if not self.ignores(cause.prefix + fact, before=len(cause.prefix + failure.fact)):
                    failure = failure._replace(fact=cause.prefix + fact, remedy=failure.remedy or cause.remedy)
                    yield job, failure._replace(job=job.id, when=times.t_cleanup or started)

    def _printed_errors(self, job: JobDetails, *, has_finished: bool) -> Iterator[Finding]:
        text, gap = read_stderr(job, has_finished=has_finished)
        if gap or (self._is_strict and self._files.was_overwritten(job)):
            self._doubt("stderr-unchecked", job, gap or "another job has overwritten the file", _KEEP_FILE)
        if not text.strip():
            return
        shell, lines, environ = shell_of(job.command, job.script), unlabeled_lines(text), job.env
        if shell and languages_of(environ):
            self._doubt(
                "stderr-ambiguous", job, f"{shell} may have translated its messages", "submit it with LC_ALL=C.UTF-8"
            )
        english = translate(text, lines, environ)
        self._report_here_documents(job, lines, english)
        self._report_exec_errors(job, lines)
        suspects = possible_errors(lines, shell) | english.keys()
        suspects.update(filter(_FLUX_ERROR.match, lines), (line for line in lines if _READ_ONLY in line))
        for line in dict.fromkeys(filter(suspects.__contains__, lines)):
            error = next(filter(None, (parse_shell_error(each, shell) for each in english.get(line, [line]))), None)
            is_new = line not in self._seen and not (error and self._is_handled(job, error))
            if is_new and (finding := self._error_in(job, line, error)):
                if self._has_printed(job, line, error):
                    self._seen.add(line)
                    self._reported.update([(error.script, error.number)] if error else [])
                    yield finding
            elif _READ_ONLY in line and self._source.find_sandbox() is not None:
                self.doubts.append(Finding("write-refused", f"job {job} printed `{line}`", READ_ONLY_REMEDY, job.id))

    def _report_here_documents(self, job: JobDetails, lines: list[str], english: dict[str, list[str]]) -> None:
        translated = (line for line, forms in english.items() if any(map(ENDLESS_HERE_DOCUMENT.search, forms)))
        for line in (*filter(ENDLESS_HERE_DOCUMENT.search, lines), *translated):
            if line not in self._seen and self._files.has_printed(job, line, "") is not False:
                self._seen.add(line)
                fact = f"job {job} printed `{without_directory(line)}`"
                self.doubts.append(Finding("endless-here-document", fact, _END_DOCUMENT, job.id))

    def _report_exec_errors(self, job: JobDetails, lines: list[str]) -> None:
        """Name each program once, although every rank has its own message."""
        matches = {match.groups(): match.string for match in map(_EXEC_ERROR.search, lines) if match}
        for (program, reason), line in matches.items():
            if self._files.has_printed(job, line, program) is not False:
                fact = f"in job {job}, `flux exec` could not start {program}: {reason}"
                self.doubts.append(Finding("exec-not-started", fact, job=job.id))

    def _doubt(self, code: str, job: JobDetails, reason: str, remedy: str) -> None:
        fact = f"check() may have missed errors in the stderr of job {job} ({reason})"
        self.doubts.append(Finding(code, fact, remedy, job.id))
        self.unknown_stderr.append(f"errors in the stderr of job {job} may have been missed ({reason})")
        if self._is_strict:
            self.gaps.append(f"{fact}; {remedy}")

    def _is_handled(self, job: JobDetails, error: ShellError) -> bool:
        """Whether the job handles an error, or one of its steps, whose errors `flux run` copies."""
        return error.can_be_handled and (
            self._scripts_of(job).handles(error) or any(self._is_handled(step, error) for step in self._steps_of(job))
        )

    def _has_printed(self, job: JobDetails, line: str, error: ShellError | None) -> bool:
        if error and self._scripts_of(job).has_failed_at(error.script, error.number):
            return True
        is_own = self._files.has_printed(job, line, error.missing if error else "")
        if is_own is None:
            self._doubt(
                "stderr-ambiguous",
                job,
                f"one of the jobs that share its file printed `{line}`",
                "put {{id}} in its name",
            )
        return bool(is_own)

    def _error_in(self, job: JobDetails, line: str, error: ShellError | None) -> Finding | None:
        if _SUBMISSION_ERROR.fullmatch(line) and not self._has_record:
            return Finding("rejected-submission", f"job {job} printed `{line}`")
        if _UNKNOWN_SUBCOMMAND.fullmatch(line):
            return Finding("shell-error", f"job {job} printed `{line}`")
        if error is None:
            return None
        sandbox = self._source.find_sandbox()
        exists = "/" in error.missing and describe_existing(error.missing, job._directory, "", sandbox)
        is_sourced = "/" in error.missing and self._scripts_of(job).sources(error)
        remedy = "" if exists else remedy_for(error, self._stand_ins, sandbox, is_sourced=is_sourced)
        interpreter = job.command[0] if job.script is None else job.script.partition("\n")[0]
        remedy = remedy_for_dash(error, interpreter) or remedy
        if "/" not in error.missing and error.missing in self._late_stand_ins:
            remedy = remedy_for_task(error.missing, self._stand_ins)
        return Finding("shell-error", f"job {job} printed `{error.line}`", remedy)

    def _failed_commands(self, job: JobDetails) -> Iterator[Finding]:
        if self._is_strict:
            scripts = self._scripts_of(job)
            self.gaps += [f"in job {job}, {gap}" for gap in scripts.gaps()]
            for shell in dict.fromkeys(scripts.inline_shells()):
                fact = f"in job {job}, {shell} was not watched"
                self.doubts.append(Finding("shell-unwatched", fact, _USE_FILE, job.id))
            for script in dict.fromkeys(scripts.with_own_traps()):
                fact = f"in job {job}, {script} was not fully watched, because it may set its own ERR trap"
                self.doubts.append(Finding("shell-unwatched", fact, _USE_ERREXIT, job.id))
            for script in dict.fromkeys(scripts.with_unwatched_exit_traps()):
                fact = f"in job {job}, the EXIT trap of {script} was not watched, because it may use a bare `exit`"
                self.doubts.append(Finding("shell-unwatched", fact, _USE_STATUS, job.id))
            yield from self._describe_commands(job, scripts.unhandled(), "")
        elif self._finds_programs:
            yield from self._describe_commands(job, self._scripts_of(job).failed_programs(), _EXPECT_FAILURE)

    def _describe_commands(
        self, job: JobDetails, failures: Iterable[tuple[Failure, str]], remedy: str
    ) -> Iterator[Finding]:
        for failure, place in failures:
            if (failure.path, failure.line) not in self._reported:
                yield Finding("shell-error", f"job {job} got exit code {failure.status} from {place}", remedy)

    def _real_timers(self, job: JobDetails) -> Iterator[Finding]:
        """A script that has missed a jump of the clock may have taken the wrong branch, or printed a wrong time."""
        if self._jumps is None or not self._jumps.has_skipped_part_of(job):
            return
        timers = self._scripts_of(job).real_timers()
        if not timers or self.lacks_records:
            return
        for each in timers:
            fact = f"in job {job}, ${each.variable} did not follow the virtual clock in {each.script} ({each.reason})"
            if each.comparison:
                yield Finding("shell-error", f"{fact}, which compares it: `{each.comparison}`", _USE_DATE)
            else:
                self.doubts.append(Finding("real-time-shown", fact, _USE_DATE, job.id))

    def _failure(self, job: JobDetails, result: JobResult) -> Finding:
        enclosing = job._enclosing
        fact = f"{'job' if enclosing is None else 'step'} {job} ({job.name}) {_outcome(job, result)}"
        if result.fatal_exception == "exec" and (messages := unopened_files(job)):
            fact += "" if messages[0] in fact else f" ({messages[0]})"
        if remedy := self._missing_stand_in(job, result):
            return Finding("missing-program", fact, remedy)
        return Finding("job-failed" if enclosing is None else "step-failed", fact)

    def _missing_stand_in(self, job: JobDetails, result: JobResult) -> str:
        """Name the stand-in that a failed job lacks; empty if it has failed for another reason."""
        program, *arguments = job.command
        if result.exception is not None and (missing := _CANNOT_START.search(result.exception[2] or "")):
            remedy = remedy_for_task(missing[1], self._stand_ins)
            if remedy and missing[2]:
                return "to run it, make it executable"
            sandbox = self._source.find_sandbox()
            return describe_existing(missing[1], job._directory, job.env.get("PATH"), sandbox) or remedy
        if program in self._stand_ins or program == "flux":
            return ""
        remedy = remedy_for_task(program, self._stand_ins)
        if result.fatal_exception == "exec" and self._was_too_large(job):
            return f"its command is {program}; {remedy}"
        wrapped = [word for word in arguments if "/" in word and word in self._stand_ins]
        if wrapped and result.returncode == _NOT_FOUND:
            return f"{program} cannot start the stand-in for {wrapped[0]}; {remedy}"
        return ""

    def _was_too_large(self, job: JobDetails) -> bool:
        recorded = log.read_file(log.path_of({}, self._source.connect().uri))
        return any((each.code, each.job) == ("job-limit", job.id) for each in recorded)


def _outcome(job: JobDetails, result: JobResult) -> str:
    if result.status == "TIMEOUT":
        return _describe_timeout(job)
    if result.status != "FAILED":
        return "was canceled" if result.status == "CANCELED" else f"did not finish ({result.state})"
    if result.exception is None or result.fatal_exception is None:
        return f"failed with exit code {result.exit_code}"
    text = f"failed: {result.exception[2] or result.fatal_exception}"
    if result.fatal_exception == "alloc" and job._enclosing is not None:
        # Fluxion does not say which resource is lacking.
        text += f"; it requests {_size(job)}, in a job of {_size(job._enclosing)}"
    return text


def _describe_timeout(job: JobDetails) -> str:
    """A step also times out when its allocation does, whatever its own limit is."""
    limit, runtime, end = job.time_limit, job.runtime, job._current().t_cleanup
    if runtime is not None and end is not None and (limit is None or runtime + _ROUNDING < limit):
        for enclosing in lineage(job)[:-1]:
            start, allowed = enclosing._current().t_run, enclosing.time_limit
            if start is not None and allowed is not None and timedelta(seconds=end - start) + _ROUNDING >= allowed:
                rounded = timedelta(seconds=round(runtime.total_seconds()))
                return f"exceeded its time limit, which was only the {rounded} left in its allocation"
    return _describe_own_limit(job)


def _describe_own_limit(job: JobDetails) -> str:
    return "exceeded its time limit" + (f" of {job.time_limit}" if job.time_limit else "")


def _size(job: JobDetails) -> str:
    counts = {"node": job.nodes, "core": job.cores, "GPU": job.gpus}
    # An exclusive job has more than it has requested.
    if (allocation := job._allocated_resources()) is not None:
        counts |= {"core": allocation.count("core"), "GPU": allocation.count("gpu")}
    return ", ".join(counted(count, noun) for noun, count in counts.items() if count)


def _describe(job: JobDetails, problems: Sequence[tuple[JobDetails, Finding]]) -> str:
    """List each distinct problem once, followed by the stories of ``job`` and of the first steps that have any."""
    alike: dict[str, dict[JobDetails, Finding]] = {}
    for each, finding in problems:
        alike.setdefault(str(finding).replace(f" {each} ", " "), {})[each] = finding
    lines, examples = [], [job]
    for group in alike.values():
        first, *others = group
        lines.append(str(group[first]) + (f" (likewise {counted(len(others), 'more step')})" if others else ""))
        examples.append(first)
    if len(lines) > _MAX_LINES:
        lines[_MAX_LINES:] = [f"and {len(lines) - _MAX_LINES} more"]
    for each in list(dict.fromkeys(examples))[:_MAX_STORIES]:
        if (flux := each._source.connection_for(each.id)) is not None:
            story = tell(flux, each.id, with_steps=False, find_base=each._directory_of_brokers)
            lines += ["", f"{'job' if each == job else 'step'} {each}: {story}"]
    return "\n".join(lines)
