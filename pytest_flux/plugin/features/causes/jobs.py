"""Findings about the jobs of an instance: those that were rejected, have failed, or do not finish."""

from __future__ import annotations

import math
import shlex
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING

from pytest_flux.client.mpi_mismatch import find_mismatch
from pytest_flux.client.pending_reason import why_active
from pytest_flux.findings import Finding, rejection_log
from pytest_flux.instance import peers
from pytest_flux.instance.history.details import read_details
from pytest_flux.instance.history.endings import USE_PARENT, is_resubmission
from pytest_flux.instance.history.stderr import lineage, read_stderr
from pytest_flux.plugin.features.causes import errors, processes
from pytest_flux.plugin.features.causes.unknown import OF_ACTIVE_JOBS, OF_FAILED_JOBS, OF_STDERR, OF_STEPS, Unknown
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.escaping import without_colors
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.history.scripts.records import Records
    from pytest_flux.instance.job import Job

_MOST_JOBS = 200
_MOST_OF_A_STATE = 10
_ENDING = ("state", "result", "exception_type", "waitstatus")
_LONGEST_LINE = 200
_TIMEOUT = 2.0
_CANNOT_EXECUTE = (126, 127)

_USE_A_CLOCK = (
    "this instance has no virtual clock, so takes=, mock jobs, sleep and begin times need real time; use "
    "@pytest.mark.flux({}), and wait with wait_all() or inside `with flux_instance.clock.follow():`"
)
_OF_EXCEPTIONS = {
    "alloc": ("unsatisfiable", "request less, or get more with cores=, gpus=, size= or cluster= in the marker"),
    "timeout": ("time-limit", ""),
    "dependency": ("dependency-failed", ""),
    "cancel": ("job-canceled", ""),
}
"""The code and remedy for each type of fatal exception (RFC 21)."""

_CAN_BE_RETRIED = ("rejected-submission", "job-failed", "unsatisfiable", "time-limit", "dependency-failed")


def some_jobs(instance: FluxInstance) -> list[Job]:
    """The test's jobs. Of very many, the first and the last ones, and a few of each name and ending between them."""
    jobs = list(instance._new_jobs)
    if len(jobs) <= _MOST_JOBS:
        return jobs
    listed = instance.lifecycle.client.jobs.list([*_ENDING, "name"], constraint={"userid": [os.getuid()]})
    by_id = {each["id"]: each for each in listed}
    half, counts = _MOST_JOBS // 2, Counter[object]()
    middle: list[Job] = []
    for job in jobs[half:-half]:
        known = by_id.get(job.id, {})
        ending = tuple(known.get(name) for name in _ENDING)
        counts[ending, known.get("name")] += 1
        # Each job may have a name of its own.
        if counts[ending, known.get("name")] <= _MOST_OF_A_STATE and counts[ending] < half:
            counts[ending] += 1
            middle.append(job)
    return [*jobs[:half], *middle, *jobs[-half:]]


def unjudged_jobs(instance: FluxInstance) -> list[Job]:
    """The test's jobs, without those that had finished by the end of an earlier test with the same history."""
    judged = instance.lifecycle.history.judged
    # After a restart of rank 0, the same ids may belong to other jobs.
    is_current = judged.leader_restarts == instance.lifecycle.run.leader_restarts
    return [job for job in instance._new_jobs if not (is_current and job.id in judged.jobs)]


def started(instance: FluxInstance, jobs: list[Job], codes: frozenset[str]) -> Iterator[Job | Unknown]:
    """The jobs and steps whose shells got as far as starting tasks. The caller searches them for ``codes``."""
    if jobs and not _are_all_mock(instance):
        pending = {job for job, details in read_details(jobs) if details.t_run is None}
        yield from _started([job for job in jobs if job not in pending], codes)


def _started(jobs: Iterable[Job], codes: frozenset[str]) -> Iterator[Job | Unknown]:
    for job in jobs:
        try:
            result = job._partial_result()
            is_exec_error = result.values.get("exception_type") == "exec"
            has_shell_failed = is_exec_error and result.returncode not in _CANNOT_EXECUTE
            if job._current().t_run is not None and not has_shell_failed and not is_mock(job):
                yield job
                yield from _started(job.jobs, codes)
        except OSError as error:
            yield unreadable(job, error, codes)


def unreadable(job: Job, error: OSError, codes: frozenset[str]) -> Unknown:
    """Let a search go on after an error of one job. Raises OSError if the test's instance itself has failed."""
    if not isinstance(error, FluxError):
        lineage(job)[0]._lookup("eventlog")
    return Unknown(codes, str(error.strerror or error))


def known_steps(job: Job) -> list[Job]:
    """The steps of a job, for a search that has already noted it if they are unknown."""
    with suppress(FluxError):
        return job.jobs
    return []


def find_problems(job: Job) -> list[Finding]:
    """The problems that ``job.check()`` would list."""
    # Every run imports this module, but few need the many patterns for shell scripts.
    from pytest_flux.instance.history import problems

    return problems.find_problems(job)


def last_error_line(job: Job) -> str:
    """The last line of a finished job's stderr, which is where most programs name their error."""
    stderr = read_stderr(job, has_finished=True)[0] if job._current().t_run else ""
    return without_colors(stderr).rstrip().rpartition("\n")[2][:_LONGEST_LINE]


def find(instance: FluxInstance, *, has_clock: bool, is_complete: bool) -> Iterator[Finding | Unknown]:
    """Examine the test's jobs: all if the search ``is_complete``, and otherwise enough of them for a report."""
    from pytest_flux.instance.history.scripts.records import Records

    history = instance.lifecycle.history
    jobs = unjudged_jobs(instance) if is_complete else some_jobs(instance)
    retries = _Retries(jobs)
    reason = "a failure in this instance belongs to an earlier test without the filter"
    yield Unknown(history.judged.unseen, reason, is_guess=True)
    recorded = history.rejections()
    if recorded is None:
        reason = "only embedded instances that were started for tests record rejections"
        yield Unknown(frozenset({"rejected-submission"}), reason, "rejections-not-recorded")
    else:
        yield from _rejections(instance, recorded[history.judged.rejections if is_complete else 0 :], jobs)
    records = Records(history.spools)
    for job in jobs:
        try:
            for each in _problems(instance, job, retries, records):
                if isinstance(each, Unknown) or not (recorded and each.code == "rejected-submission"):
                    yield each
        except OSError as error:
            yield unreadable(job, error, OF_FAILED_JOBS)
    yield from _of_mpi(jobs)
    yield from _of_active(instance, jobs, has_clock=has_clock, is_complete=is_complete)


def mark_retry(finding: Finding) -> Finding:
    """Say in a report that a retry has followed a failure. For the filters of a passing test, it keeps its code."""
    if finding.is_guess and finding.code in _CAN_BE_RETRIED:
        return finding._replace(code="retried", fact=f"{finding.fact}; the same command was submitted again")
    return finding


def _rejections(
    instance: FluxInstance, rejections: list[rejection_log.Rejection], jobs: list[Job]
) -> Iterator[Finding]:
    """A rejection is only a guess at the cause if its command was accepted afterwards."""
    if rejections:
        times = rejection_log.read_times(instance.lifecycle.history.spools or "")
        accepted = {_command_of(job): (job._current().t_submit, job.id) for job in jobs}
        for each in rejections:
            remedy = errors.remedy_for_rejection(each.reason)
            when, highest = times.get(each.command, (0.0, 0))
            is_retried = each.command in accepted and accepted[each.command] > (when, highest)
            fact = str(each)
            if any(job.id == each.jobid and is_resubmission(job, each) for job in jobs):
                fact += f"; {USE_PARENT}"
            yield Finding("rejected-submission", fact, remedy, each.jobid, when, is_guess=is_retried)


def _command_of(job: Job) -> str:
    """The ``command`` that a rejection of this job would have had."""
    return rejection_log.batch_command(job.name) if job.script else shlex.join(job.command)


def _problems(instance: FluxInstance, job: Job, retries: _Retries, records: Records) -> Iterator[Finding | Unknown]:
    """What has gone wrong in a job. It is only a guess at the cause if the job was retried."""
    from pytest_flux.instance.history.problems import examine

    if job._final is not None and job.status == "COMPLETED" and is_mock(job):
        return
    problems, unknown_steps, unknown_stderr = examine(job, records)
    yield from (Unknown(OF_STEPS, reason) for reason in unknown_steps)
    yield from (Unknown(OF_STDERR, reason) for reason in unknown_stderr)
    current = job._current()
    when = current.t_cleanup or current.t_run or current.t_submit
    is_retried = bool(problems) and retries.has_retry(job, when)
    if job.status == "TIMEOUT" and not _was_working(instance, job):
        yield from _starved_steps(job)
    steps = {step.id: step for step in known_steps(job)[:_MOST_JOBS]} if problems else {}
    for problem in problems:
        finding = problem._replace(is_guess=is_retried)
        exception = job._partial_result().fatal_exception
        if finding.code == "job-failed" and exception in _OF_EXCEPTIONS:
            code, remedy = _OF_EXCEPTIONS[exception]
            # Jobs are canceled on purpose.
            finding = finding._replace(code=code, remedy=remedy, is_guess=is_retried or exception == "cancel")
        elif finding.code == "job-failed" and len(problems) == 1:
            finding = _with_error_line(finding, job)
        elif finding.code == "step-failed" and finding.job in steps:
            finding = _with_error_line(finding, steps[finding.job])
        # A dependency fails after whatever has caused that.
        yield finding._replace(when=0.0) if exception == "dependency" else finding
        if pitfall := errors.find_pitfall(finding.fact):
            yield pitfall


def _with_error_line(finding: Finding, job: Job) -> Finding:
    line = last_error_line(job)
    return finding._replace(fact=f"{finding.fact}, after printing `{line}`") if line else finding


def _starved_steps(job: Job) -> Iterator[Finding]:
    """The first step that was still waiting for the resources of other steps when a job timed out."""
    running, pending = _steps_at_limit(job)
    waiting = next(
        (step for step in pending if not step.dependencies and step._current().submission["urgency"]), None
    )
    if waiting is not None and running:
        holder = f"step {running[0]} (`{shlex.join(running[0].command)}`)"
        fact = f"step {waiting} ({waiting.name}) never got its resources, because {holder} kept its own"
        yield Finding("step-starved", f"{fact} until job {job} timed out", "", job.id, job._current().t_submit)


def _steps_at_limit(job: Job) -> tuple[list[Job], list[Job]]:
    """The running and the pending steps just before a job timed out. Their final states depend on a race."""
    moment = (job._current().t_run or 0.0) + job._system().get("duration", 0.0) - 1
    running: list[Job] = []
    pending: list[Job] = []
    for step in known_steps(job):
        times = step._current()
        if times.t_submit < moment < (times.t_cleanup or math.inf):
            (running if (times.t_run or math.inf) < moment else pending).append(step)
    return running, pending


def _was_working(instance: FluxInstance, job: Job) -> bool:
    """Whether a job that has timed out had a known run time: that of a mock job or a stand-in."""
    callers = {call.job for program in peers.stand_ins_for(instance.lifecycle) for call in program.calls}
    return is_mock(job) or not callers.isdisjoint([job, *_steps_at_limit(job)[0]])


def is_mock(job: Job) -> bool:
    """Whether a job runs no program."""
    return "run_duration" in job._system().get("exec", {}).get("test", {})


def _are_all_mock(instance: FluxInstance) -> bool:
    config = instance.lifecycle.history.connect().rpc("config.get", {}, nodeid=0).get()
    return "mock" in config.get("exec", {})


class _Retries:
    """Finds the retries among ``jobs``. Each fact about an active job takes a request, so it is read only once."""

    def __init__(self, jobs: list[Job]) -> None:
        self._jobs = jobs
        self._places = {job: place for place, job in enumerate(jobs, 1)}
        self._submit_times = {job: details.t_submit for job, details in read_details(jobs)}
        self._work_of = cache(lambda job: (job.command, job.script, job.cwd))
        self._status_of = cache(lambda job: job.status)

    def has_retry(self, job: Job, failed_at: float) -> bool:
        """Whether a job was submitted after ``job`` had failed, runs the same command, and has not failed itself."""
        jobs, place = self._jobs, self._places[job]
        # A retry follows its job soon, or after all other jobs.
        later = jobs[place : place + _MOST_JOBS] + jobs[max(place + _MOST_JOBS, len(jobs) - _MOST_JOBS // 2) :]
        return job.status in ("FAILED", "TIMEOUT") and any(
            self._submit_times.get(other, -math.inf) >= failed_at
            and self._work_of(other) == self._work_of(job)
            and self._status_of(other) not in ("FAILED", "TIMEOUT", "CANCELED")
            for other in later
        )


def _of_mpi(jobs: list[Job]) -> Iterator[Finding]:
    """Examine only the first job that has failed while running, because this may run `ldd`."""
    job = next((job for job in jobs if job.status == "FAILED" and job._current().t_run), None)
    if job is not None:
        current, (stderr, _) = job._current(), read_stderr(job, has_finished=True)
        if mismatch := find_mismatch(current.jobspec, job.tasks or 1, stderr):
            yield mismatch._replace(job=job.id, when=current.t_submit)


def _of_active(
    instance: FluxInstance, jobs: Iterable[Job], *, has_clock: bool, is_complete: bool
) -> Iterator[Finding | Unknown]:
    states = Counter[str]()
    for job in jobs:
        state = job.state
        states[state] += 1
        if state == "INACTIVE" or (states[state] > _MOST_OF_A_STATE and not is_complete):
            continue
        try:
            for of_step in _of_active(instance, known_steps(job), has_clock=has_clock, is_complete=is_complete):
                yield of_step if isinstance(of_step, Unknown) else of_step._replace(job=job.id)
            for each in _reasons(instance, job, has_clock=has_clock, is_complete=is_complete):
                kind = "job" if job._enclosing is None else "step"
                yield each._replace(fact=f"{kind} {job} ({job.name}) is {each.fact}", job=job.id)
        except (FluxError, ConnectionError) as error:
            # The job may finish, and its instance may exit, at any moment.
            if job.state != "INACTIVE":
                yield unreadable(job, error, OF_ACTIVE_JOBS)


def _reasons(instance: FluxInstance, job: Job, *, has_clock: bool, is_complete: bool) -> Iterator[Finding]:
    """Why a job has not finished. Each fact completes the sentence "the job is ..."."""
    info, events = job.info(), decode_eventlog(job._lookup("eventlog")["eventlog"])
    reason = why_active(job._source.connect(), info, job._current().jobspec, events, _TIMEOUT)
    general = "job-running" if reason.code == "job-running" else "job-pending"
    dependencies = info.get("dependencies", ())
    for each in _refine(instance, job, reason, dependencies, has_clock=has_clock):
        yield each
        # A report shows only the precise reason, but the filter of the general code covers the job too.
        if is_complete and each.code != general:
            yield each._replace(code=general, is_guess=True)


def _refine(
    instance: FluxInstance, job: Job, reason: Finding, dependencies: Iterable[str], *, has_clock: bool
) -> Iterator[Finding]:
    """Replace the reason that the broker gives if the job's processes or the test's settings tell more."""
    if not has_clock and any(each.startswith("begin-time=") for each in dependencies):
        yield Finding("real-time-wait", "waiting for its begin time", _advise_clock(instance))
    elif reason.code == "resources-busy" and (submitter := _running_submitter(job)):
        remedy = (
            f"job {submitter} has submitted it, and keeps its own resources; to run jobs on those, use `flux batch`"
        )
        yield reason._replace(remedy=remedy)
    elif reason.code != "job-running":
        yield reason
    else:
        pids = processes.list_of_job(job)
        obstacles = list(processes.of_job(job, pids))
        if not obstacles and not has_clock and (wait := _timed_wait(instance, job, pids)):
            obstacles = [Finding("real-time-wait", wait, _advise_clock(instance))]
        yield from obstacles or [reason._replace(fact=f"still {reason.fact}{processes.describe(pids)}")]


def _advise_clock(instance: FluxInstance) -> str:
    """Real brokers have no virtual clock, so a test that asks them for one is skipped."""
    if instance.lifecycle.engine() == "embedded":
        return _USE_A_CLOCK.format("clock='manual'")
    return _USE_A_CLOCK.format("broker='embedded', clock='manual'")


def _running_submitter(job: Job) -> Job | None:
    """The job of the same instance whose task has submitted ``job``, if it is still running."""
    jobid = rejection_log.job_of({"FLUX_JOB_ID": job.env.get("FLUX_JOB_ID")})
    submitter = job._sibling(jobid) if jobid is not None and jobid in job._source.ids() else None
    return submitter if submitter is not None and submitter.state == "RUN" else None


def _timed_wait(instance: FluxInstance, job: Job, pids: list[int]) -> str:
    """Describe the wait of a running job that a virtual clock would skip; empty if it has none."""
    if is_mock(job):
        return "a mock job that runs in real time"
    for program in peers.stand_ins_for(instance.lifecycle):
        if any(processes.runs(pid, program.path) for pid in pids):
            return f"running the stand-in for {program.name} in real time"
    return "sleeping in real time" if any(map(processes.is_long_sleep, pids)) else ""
