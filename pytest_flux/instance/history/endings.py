"""The causes of a failure that Flux does not record: a warning signal, or the end of the enclosing script.

No event marks either. The time of a warning follows from the job's option and its expiration, and the script has
ended shortly before its job.
"""

from __future__ import annotations

import json
import math
import re
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client.handle import own_time
from pytest_flux.findings.rejection_log import batch_command
from pytest_flux.instance.history.stderr import lineage
from pytest_flux.protocol import job_directory
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.json_value import value_at
from pytest_flux.system.unpatched import signal

if TYPE_CHECKING:
    from pytest_flux.client.job_follow import JobResult
    from pytest_flux.findings.rejection_log import Rejection
    from pytest_flux.instance.history.details import JobDetails

_ROUNDING = 0.01
_SHUTDOWN = 3.0
"""The seconds that a nested instance may need to exit after it has canceled its steps."""

_VIRTUAL_SHUTDOWN = 0.9
"""On a virtual clock it needs no time, except while the clock runs at real speed."""

_LOST_NODE = re.compile("node failure|lost contact with job shell")
_NEEDS_PARENT = re.compile("job not found|exceeds remaining instance lifetime")
_BATCH_OF_COPY = re.compile(rf"flux batch .*{job_directory.SCRIPT_PATTERN}\)")
"""Flux runs a copy of a batch script, so this is `flux batch $0`."""

_BATCH_ELSEWHERE = re.compile(r"^[^#\n]*\bflux +(?:--parent|--root|-p|-r) +batch", re.MULTILINE)

_WARN_THE_STEP = "to keep the nodes, pass --signal to `flux run` instead"
_WAIT_FOR_STEPS = "a script must wait for the steps that it submits, as with `flux queue drain`"
USE_PARENT = "a script must resubmit itself with `flux --parent batch`, because its own instance exits with it"


class Cause(NamedTuple):
    """The words that precede the description of a failure, and the remedy. Either may be empty."""

    prefix: str = ""
    remedy: str = ""


class _Warning(NamedTuple):
    signum: int
    option: str
    when: float


def find_cause(job: JobDetails, result: JobResult) -> Cause:
    """Explain the ``result`` of a job or step that has not succeeded."""
    if warning := _find_deadly_warning(job, result):
        return Cause(f"the warning signal ({warning.option}) was sent, so ")
    enclosing = job._enclosing
    if enclosing is None:
        return Cause()
    is_abandoned = _is_abandoned(job, result, enclosing)
    if is_abandoned and job.script is not None and job.script == enclosing.script:
        return Cause("the script resubmitted itself without --parent and ended, so ", USE_PARENT)
    if warning := _find_warning_that_took_nodes(job, result, enclosing):
        return Cause(f"the warning signal ({warning.option}) shut down all nodes but the first, so ", _WARN_THE_STEP)
    if is_abandoned:
        return _describe_end(job, result, enclosing)
    if result.status not in ("FAILED", "TIMEOUT") and enclosing._partial_result().succeeded:
        return Cause("", _advise_waiting(job, result))
    return Cause()


def is_resubmission(job: JobDetails, rejection: Rejection) -> bool:
    """Whether a script has submitted itself to its own instance, which lacks the dependency or the time."""
    if job.script is None or _BATCH_ELSEWHERE.search(job.script):
        return False
    is_own_script = rejection.command == batch_command(job.name)
    is_own_script = is_own_script or bool(_BATCH_OF_COPY.fullmatch(rejection.command))
    return is_own_script and bool(_NEEDS_PARENT.search(rejection.reason))


def has_lost_node(result: JobResult) -> bool:
    """Whether a job has lost a node. If that is fatal, only the note tells it from other exceptions of type exec."""
    return result.exception is not None and bool(_LOST_NODE.search(result.exception[2] or ""))


def _describe_end(step: JobDetails, result: JobResult, enclosing: JobDetails) -> Cause:
    program = "the allocation's command" if enclosing.script is None else "the script"
    if warning := _find_deadly_warning(enclosing, enclosing._partial_result()):
        return Cause(f"{program} ended after the warning signal ({warning.option}), so ")
    if result.status == "CANCELED":
        # The script may have canceled the step itself, as its last action.
        return Cause(f"when {program} ended, ", _advise_waiting(step, result))
    return Cause(f"{program} ended first, so ", _WAIT_FOR_STEPS)


def _advise_waiting(step: JobDetails, result: JobResult) -> str:
    if result.status != "CANCELED":
        return _WAIT_FOR_STEPS
    # The cleanup of an instance cancels its steps with the same request as a script.
    pattern = rf"\({re.escape(step.name)}\) was canceled"
    return f"if that is intended, pass ignore={pattern!r} to check(); otherwise, {_WAIT_FOR_STEPS}"


def _is_abandoned(step: JobDetails, result: JobResult, enclosing: JobDetails) -> bool:
    """Whether a step was still active when its script exited. A time limit or a cancellation is another cause."""
    end, times = enclosing._current().t_cleanup, step._current()
    if end is None or enclosing._partial_result().fatal_exception is not None:
        return False
    if result.state != "INACTIVE":
        return True
    # The cleanup cancels only running steps.
    if result.status != "CANCELED" or times.t_run is None or times.t_cleanup is None:
        return False
    # The instance waits for the tasks, which may be slow to exit.
    cleaned = float(decode_eventlog(step._lookup("eventlog")["eventlog"])[-1]["timestamp"])
    return end - cleaned < _time_to_shut_down(enclosing)


def _time_to_shut_down(job: JobDetails) -> float:
    with suppress(OSError):
        if own_time(lineage(job)[0]._source.connect()) is not None:
            return _VIRTUAL_SHUTDOWN
    return _SHUTDOWN


def _find_deadly_warning(job: JobDetails, result: JobResult) -> _Warning | None:
    """The warning whose signal matches the exit code of a job. Those of enclosing jobs reach it too."""
    started = job._current().t_run
    if result.status != "FAILED" or result.fatal_exception is not None or started is None:
        return None
    for each in reversed(lineage(job)):
        warning = _find_warning(each, before_end_of=job)
        if warning is None or result.exit_code != 128 + warning.signum:
            continue
        # The job's own warning is sent immediately if it is overdue.
        if each is job or started <= warning.when + _ROUNDING:
            return warning
    return None


def _find_warning_that_took_nodes(step: JobDetails, result: JobResult, enclosing: JobDetails) -> _Warning | None:
    if has_lost_node(result):
        lacks_nodes = True
    elif result.fatal_exception == "alloc" or result.state == "SCHED":
        lacks_nodes = _needs_other_nodes(step, enclosing)
    else:
        lacks_nodes = False
    if lacks_nodes:
        for each in reversed(lineage(enclosing)):
            if warning := _find_warning(each, before_end_of=step):
                return warning
    return None


def _needs_other_nodes(step: JobDetails, enclosing: JobDetails) -> bool:
    """Whether a request fits the enclosing job, but not its first node."""
    allocation = enclosing._allocated_resources()
    if allocation is None:
        return False
    first = allocation.without(set(sorted(allocation)[1:]))
    fits_all, fits_first = (
        (step.nodes or 1) <= len(each) and step.cores <= each.count("core") and step.gpus <= each.count("gpu")
        for each in (allocation, first)
    )
    return fits_all and not fits_first


def _find_warning(job: JobDetails, *, before_end_of: JobDetails) -> _Warning | None:
    """The warning of ``job``, if it was sent before that job, or a step inside it, ended."""
    option = value_at(job._system(), "shell", "options", "signal")
    if not option or job._current().t_run is None:
        return None
    # The defaults are those of the job shell.
    table = option if isinstance(option, dict) else {}
    try:
        signum = signal.Signals(table.get("signum", signal.SIGUSR1))
        timeleft = parse_duration(str(table.get("timeleft", 60)))
    except ProtocolError, ValueError:
        return None
    ends = [each._current().t_cleanup for each in lineage(before_end_of)]
    end = min((each for each in ends if each is not None), default=-math.inf)
    when = _expiration(job) - timeleft
    if not timeleft or when > end + _ROUNDING:
        return None
    duration = f"{timeleft:g}s" if timeleft % 60 else f"{timeleft / 60:g}m"
    return _Warning(signum, f"--signal={signum.name.removeprefix('SIG')}@{duration}", when)


def _expiration(job: JobDetails) -> float:
    values = job._lookup("eventlog", "R")
    expiration = value_at(json.loads(values["R"]), "execution", "expiration")
    for event in decode_eventlog(values["eventlog"]):
        if event["name"] == "resource-update":
            expiration = event["context"].get("expiration", expiration)
    return float(expiration or math.inf)
