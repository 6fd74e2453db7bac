"""Wait for all jobs of a test, or cancel them."""

from __future__ import annotations

import errno
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.instance import job_sync
from pytest_flux.instance.job import Job, JobTimeout
from pytest_flux.protocol.errors import FluxError
from pytest_flux.simtime.clock import ClockError
from pytest_flux.system import waiting
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.simtime.clock import InstanceClock

_MAX_STORIES = 3


def active_jobs(instance: FluxInstance) -> list[Job]:
    """Return the test's unfinished jobs, in order of submission."""
    while True:
        before = instance.jobs
        listed = instance.client.rpc("job-manager.list", {"max_entries": 0}, nodeid=0).get()["jobs"]
        active = {job["id"] for job in listed}
        jobs = [job for job in before if job.id in active]
        # A job may have submitted another one and finished between the two requests.
        if jobs or instance.jobs == before:
            return jobs


def wait_all(instance: FluxInstance, timeout: float) -> None:
    """Wait until the test has no unfinished job. Raises JobTimeout."""
    deadline = time.monotonic() + timeout
    is_manual = "clock.mode" in instance.client.lsattr() and instance.clock.mode == "manual"
    while jobs := active_jobs(instance):
        try:
            # The last job tends to finish last, which makes the other waits unnecessary.
            for job in reversed(jobs):
                if is_manual:
                    _run_clock(instance.clock, job, deadline)
                job.result(max(deadline - time.monotonic(), 0))
                if not instance.rpc("job-manager.stats-get", rank=0)["active_jobs"]:
                    break
        except (TimeoutError, ClockError) as error:
            if left := active_jobs(instance):
                is_late = isinstance(error, TimeoutError)
                why = f"within {timeout:g} s" if is_late else f"({str(error).rpartition(': ')[2]})"
                raise JobTimeout(_describe(left, why)) from None
    _wait_for_event_logs(instance)


def _wait_for_event_logs(instance: FluxInstance) -> None:
    """Wait until ``Job`` can read the results. Flux commits events in order, so the latest job is enough."""
    jobs = instance.client.jobs
    # The job may have been purged, or belong to another user.
    with waiting.real_time, suppress(FluxError):
        for latest in jobs.list(["state"], constraint={"states": ["inactive"]}, max_entries=1):
            jobs.result(latest["id"], instance.settings.timeout)


def _run_clock(clock: InstanceClock, job: Job, deadline: float) -> None:
    def has_finished() -> bool:
        if job.state == "INACTIVE":
            return True
        # A periodic timer would otherwise keep the clock running for ever.
        if time.monotonic() > deadline:
            raise TimeoutError
        return False

    if not has_finished():
        clock.run_until(has_finished)


def _describe(jobs: list[Job], why: str) -> str:
    count = "1 job has" if len(jobs) == 1 else f"{len(jobs)} jobs have"
    stories = [f"job {job}: {job.story()}" for job in jobs[:_MAX_STORIES]]
    more = [f"and {len(jobs) - _MAX_STORIES} more"] if len(jobs) > _MAX_STORIES else []
    return "\n".join([f"wait_all(): {count} not finished {why}", *stories, *more])


def cancel_all(instance: FluxInstance, note: str | None) -> None:
    """Cancel the test's unfinished jobs, and give them a moment to stop, as ``Job.cancel`` does."""
    jobs, client = active_jobs(instance), instance.client
    # Cancel the latest job first. Otherwise it could start on freed resources, or fail because of its dependency.
    for request in [client.jobs.begin_raise(job, note=note) for job in reversed(jobs)]:
        try:
            request.get()
        except FluxError as error:
            # The job has finished, and perhaps been purged, in the meantime.
            if error.errnum not in (errno.EINVAL, errno.ENOENT):
                raise
    with waiting.real_time:
        deadline = time.monotonic() + job_sync.GRACE
        for job in jobs:
            job.wait("CLEANUP")
            with suppress(TimeoutError):
                job.result(max(deadline - time.monotonic(), 0))
