"""Job operations that return only once their effect is visible.

Flux answers a request before it has finished acting on it. The event log is committed in batches, so a job is still
NEW just after its submission or cancellation. A job enters RUN before its shells listen for signals. The service
job-list follows the job manager asynchronously. The client exposes these races, as Flux's own API does; the methods
of ``Job`` close them with the functions in this module, so that they behave the same on every broker.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.client.job_archive import record_of
from pytest_flux.client.job_follow import EXEC
from pytest_flux.client.jobs import signal_number
from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.pending_reason import head_of_queue, must_wait
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.job_state import STATES, with_names
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.job_follow import JobResult
    from pytest_flux.protocol.job_archive import Record

GRACE = 3.0
"""Seconds to wait for a step that normally takes milliseconds, but that a test may be delaying on purpose.

Examples are a prolog, a suspended broker and a task that ignores SIGTERM. The value is below Flux's default
``kill-timeout`` of 5 seconds, so that such a task is still alive when ``cancel`` returns.
"""

_PENDING = ("DEPEND", "PRIORITY", "SCHED")
_LOOK_INTERVAL = 0.05


def progress(flux: Flux, jobid: int, timeout: float) -> JobResult:
    """Return the job's state and result so far. The state is never NEW, which Flux does not show to users either."""
    result = flux.jobs.so_far(jobid, timeout)
    if result.state != "NEW":
        return result
    with waiting.real_time:
        flux.jobs.wait_state(jobid, "ACTIVE", timeout)
    return flux.jobs.so_far(jobid, timeout)


def info(flux: Flux, jobid: int, timeout: float) -> dict[str, Any]:
    """Return the job's attributes once job-list has caught up with the event log."""
    if (record := record_of(flux)) is not None:
        return with_names(_info_from_record(jobid, record))
    request = {"id": jobid, "attrs": ["all"], "state": STATES[progress(flux, jobid, timeout).state]}
    with waiting.real_time:
        return with_names(flux.rpc("job-list.list-id", request).get(timeout)["job"])


def _info_from_record(jobid: int, record: Record) -> dict[str, Any]:
    """Compute the attributes of a job that its instance has forgotten, as the embedded job-list would."""
    from pytest_flux.embedded.broker.jobs.listing import describe, readers
    from pytest_flux.embedded.broker.jobs.restart import replay_job

    values = {
        key: record[key].encode(errors="surrogateescape") for key in ("eventlog", "jobspec", "R") if key in record
    }
    return describe(replay_job(jobid, values["eventlog"], values["jobspec"], values.get("R")), readers(["all"]))


def is_run(state: str) -> bool:
    """Whether a wait for this state is a wait for the job to run."""
    return state.upper() in ("RUN", "R", "RUNNING")


def wait_state(flux: Flux, jobid: int, state: str, timeout: float) -> None:
    """Wait for ``state``. In RUN, give the tasks up to GRACE seconds of the remaining time to start."""
    deadline = time.monotonic() + timeout
    flux.jobs.wait_state(jobid, state, timeout)
    if is_run(state):
        with waiting.real_time, suppress(TimeoutError):
            _wait_for_tasks(flux, jobid, min(GRACE, time_left(deadline)))


def time_left(deadline: float) -> float:
    """Return the seconds until a time of the monotonic clock, or 0 if it has passed."""
    return max(deadline - time.monotonic(), 0)


def cancel(flux: Flux, jobid: int, note: str | None, timeout: float) -> None:
    """Cancel the job, wait until its event log says so, and give it up to GRACE seconds to become inactive."""
    flux.jobs.cancel(jobid, note)
    with waiting.real_time:
        flux.jobs.wait_state(jobid, "CLEANUP", timeout)
        with suppress(TimeoutError):
            flux.jobs.result(jobid, GRACE)


def begin_cancel(flux: Flux, jobids: Iterable[int], note: str | None = None) -> None:
    """Cancel jobs in this order, without waiting for them to stop."""
    for request in [flux.jobs.begin_raise(jobid, note=note) for jobid in jobids]:
        try:
            request.get()
        except FluxError as error:
            # The job has finished, and perhaps been purged, in the meantime.
            if error.errnum not in (errno.EINVAL, errno.ENOENT):
                raise


def kill(flux: Flux, jobid: int, signum: int | str, timeout: float) -> None:
    """Signal the job's tasks once they exist. Raises FluxError EINVAL if the job is not running."""
    signum = signal_number(signum)
    with waiting.real_time, own_requests():
        state = _state_after_scheduling(flux, jobid, timeout)
    if state in _PENDING:
        # The job manager may be ahead of the event log. It would then accept the request and lose the signal.
        raise FluxError(errno.EINVAL, "job is not running")
    if state == "RUN":
        _wait_for_tasks(flux, jobid, timeout)
    flux.jobs.kill(jobid, signum)


def _state_after_scheduling(flux: Flux, jobid: int, timeout: float) -> str:
    """Return the job's state once the scheduler has had its chance, but without waiting for anything else.

    No scheduler reports that it has seen a job. So wait while there is no visible reason for the job to be pending,
    but for at most GRACE seconds, because a plugin or a policy may have a reason of its own.
    """
    deadline = time.monotonic() + min(GRACE, timeout)
    while (state := progress(flux, jobid, timeout).state) in _PENDING:
        is_waiting = not time_left(deadline) or _has_reason_to_wait(flux, jobid, timeout)
        # Ask this last: the resources that the job seems to wait for may have become its own.
        if _has_resources(flux, jobid, timeout):
            with suppress(LookupError):
                flux.jobs.wait_state(jobid, "RUN", timeout)
        elif is_waiting:
            return progress(flux, jobid, timeout).state
        else:
            with suppress(TimeoutError, LookupError):
                flux.jobs.wait_state(jobid, "RUN", _LOOK_INTERVAL)
    return state


def _has_reason_to_wait(flux: Flux, jobid: int, timeout: float) -> bool:
    try:
        job = info(flux, jobid, timeout)
        if must_wait(flux, job, _jobspec(flux, jobid), timeout):
            return True
        if (head := head_of_queue(flux, job, timeout)) is None:
            return False
        is_blocked = must_wait(flux, info(flux, head, timeout), _jobspec(flux, head), timeout)
        return is_blocked and not _has_resources(flux, head, timeout)
    except FluxError, ProtocolError:
        # A site may hide its queues and resources from guests.
        return False


def _has_resources(flux: Flux, jobid: int, timeout: float) -> bool:
    """Ask the job manager, which is ahead of the event log."""
    try:
        flux.rpc("job-manager.getattr", {"id": jobid, "attrs": ["R"]}, nodeid=0).get(timeout)
    except FluxError:
        return False
    return True


def _jobspec(flux: Flux, jobid: int) -> Any:  # noqa: ANN401 - JSON
    return json.loads(flux.jobs.lookup(jobid, "jobspec")["jobspec"])


def _wait_for_tasks(flux: Flux, jobid: int, timeout: float) -> None:
    """Wait until all tasks have started, or the job has finished without starting them."""
    deadline = time.monotonic() + timeout
    with suppress(LookupError):
        flux.jobs.wait_event(jobid, "start", timeout=timeout)
        if not _is_mock(flux, jobid):
            flux.jobs.wait_event(jobid, "shell.start", EXEC, time_left(deadline))


def _is_mock(flux: Flux, jobid: int) -> bool:
    """Whether the job runs without shells, because of its jobspec or the ``exec.mock`` setting."""
    execution = _jobspec(flux, jobid)["attributes"].get("system", {}).get("exec")
    if isinstance(execution, dict) and "test" in execution:
        return True
    return "mock" in flux.rpc("config.get", {}, nodeid=0).get().get("exec", {})
