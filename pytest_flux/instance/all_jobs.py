"""Wait for all jobs of a test, or cancel them."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.client import waiting
from pytest_flux.clock.clock import ClockError, InstanceClock, cause_of_delay
from pytest_flux.clock.errors import OutlivedError
from pytest_flux.instance.job import Job, JobList, JobTimeout
from pytest_flux.instance.job_sync import GRACE, begin_cancel, time_left
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import INACTIVE, STATES
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.story import ClockDetail
    from pytest_flux.instance.history.sources import JobSource

ListJobs = Callable[[], Sequence[Job]]
"""A function that returns the test's jobs so far, in order of submission."""

_MAX_STORIES = 3
_MIN_ROUNDS_OF_CHAIN = 3


class NoJobs(JobList):
    """An empty result of ``wait_all()``. A loop over it checks nothing, so it calls ``on_loop``."""

    def __init__(self, on_loop: Callable[[], None]) -> None:
        super().__init__()
        self._on_loop = on_loop

    def __iter__(self) -> Iterator[Job]:
        if not self:
            self._on_loop()
        return super().__iter__()

    def __reduce__(self) -> tuple[type[JobList], tuple[list[Job]]]:
        # ``on_loop`` refers to the instance, which can be neither copied nor pickled.
        return JobList, (list(self),)


def active_states(flux: Flux, jobs: Sequence[Job]) -> dict[int, int]:
    """The state of each unfinished job among ``jobs``, by id. Other jobs may be included."""
    try:
        listed = flux.rpc("job-manager.list", {"max_entries": 0}, nodeid=0).get()["jobs"]
    except FluxError as error:
        if error.errnum != errno.EPERM:
            raise
        # We are a guest of a real cluster.
        listed = [{"id": job.id, "state": STATES[job.state]} for job in jobs]
    # The job manager also lists finished jobs with the waitable flag, until somebody has waited for them.
    return {job["id"]: job["state"] for job in listed if job["state"] != INACTIVE}


def _unfinished(flux: Flux, jobs: Sequence[Job]) -> list[Job]:
    active = active_states(flux, jobs)
    return [job for job in jobs if job.id in active]


def wait_all(source: JobSource, list_jobs: ListJobs, timeout: float) -> None:
    """Wait until the test has no unfinished job. Raises JobTimeout."""
    deadline = time.monotonic() + timeout
    rounds: list[float] = []
    try:
        with source.answering_within(timeout):
            flux = source.connect()
            clock = InstanceClock(lambda: flux, max(time_left(deadline), GRACE))
            with clock._stepping():
                _wait_until_idle(flux, clock, list_jobs, deadline, rounds)
            _wait_for_event_logs(source.connect())
    except OutlivedError:
        raise
    except (TimeoutError, ClockError) as error:
        reason = getattr(error, "_reason", "") or error
        why = f"within {timeout:g} s" if isinstance(error, TimeoutError) else f"({reason})"
        try:
            with source.answering_within(0):
                jobs = list_jobs()
                left = _unfinished(source.connect(), jobs)
        except TimeoutError:
            raise JobTimeout(f"wait_all(): not finished {why}: the instance does not respond") from None
        # A chain whose latest job has taken most of the wait is stuck rather than endless.
        is_chain = len(rounds) >= _MIN_ROUNDS_OF_CHAIN and deadline - rounds[-1] < timeout / 2
        if is_chain and not time_left(deadline):
            raise JobTimeout(_describe_chain(left, len(jobs), timeout)) from None
        raise JobTimeout(_describe(left, why)) from None


def _wait_until_idle(
    flux: Flux, clock: InstanceClock, list_jobs: ListJobs, deadline: float, rounds: list[float]
) -> None:
    """Wait for the unfinished jobs, then for those submitted meanwhile. Add each round's start to ``rounds``."""
    is_manual = "clock.mode" in flux.lsattr() and clock.mode == "manual"
    while True:
        is_last_look, before = not time_left(deadline), list_jobs()
        unfinished = _unfinished(flux, before)
        # A job may have submitted another one and finished between the two requests.
        if not unfinished and list_jobs() == before:
            return
        if is_last_look:
            raise TimeoutError
        rounds.append(time.monotonic())
        # The last job tends to finish last, which makes the other waits unnecessary.
        for job in reversed(unfinished):
            if is_manual:
                run_clock(clock, partial(_has_finished, job), deadline, is_exact=False)
            with suppress(TimeoutError):
                job.result(time_left(deadline))
            if not time_left(deadline) or _is_idle(flux):
                break


def _is_idle(flux: Flux) -> bool:
    try:
        return not flux.rpc("job-manager.stats-get", nodeid=0).get()["active_jobs"]
    except FluxError as error:
        # A real cluster in private mode hides its totals from guests.
        if error.errnum != errno.EPERM:
            raise
        return False


def _wait_for_event_logs(flux: Flux) -> None:
    """Wait until ``Job`` can read the results. Flux commits events in order, so the latest job is enough."""
    # The job may have been purged, or belong to another user.
    with waiting.real_time, suppress(FluxError):
        for latest in flux.jobs.list(["state"], constraint={"states": ["inactive"]}, max_entries=1):
            flux.jobs.result(latest["id"])


def _has_finished(job: Job) -> bool:
    return job.state == "INACTIVE"


def run_clock(clock: InstanceClock, is_done: Callable[[], bool], deadline: float, *, is_exact: bool) -> None:
    """Move the clock until a job event has made ``is_done()`` true, or until the real ``deadline``.

    Unless it ``is_exact``, which is slower, a followed clock may move on to the next timer after that event.
    """

    def is_over() -> bool:
        # Without the deadline, a periodic timer would keep the clock running for ever.
        return not time_left(deadline) or is_done()

    if not is_over():
        clock._run_until(is_over, None, only_reads=not is_exact)
        if not time_left(deadline) and (cause := cause_of_delay(clock)) and not is_done():
            raise ClockError(f"the clock runs in real time because {cause}")


def _describe(jobs: list[Job], why: str) -> str:
    if not jobs:
        return f"wait_all(): the jobs have not finished {why}, but none is active at this moment"
    count = "1 job has" if len(jobs) == 1 else f"{len(jobs)} jobs have"
    return "\n".join([f"wait_all(): {count} not finished {why}", *_stories(jobs, "holds")])


def _describe_chain(jobs: list[Job], total: int, timeout: float) -> str:
    summary = (
        f"wait_all(): not finished within {timeout:g} s, because jobs keep being submitted ({total} so far); look "
        "for a job that resubmits itself without end, or raise the timeout"
    )
    # Jobs are finishing, so the processes that hold the clock at this moment are not the cause.
    return "\n".join([summary, *_stories(jobs, "none")])


def _stories(jobs: list[Job], clock: ClockDetail) -> list[str]:
    stories = [f"job {job}: {job._story(clock)}" for job in jobs[:_MAX_STORIES]]
    if len(jobs) > _MAX_STORIES:
        stories.append(f"and {len(jobs) - _MAX_STORIES} more")
    return stories


def cancel_all(flux: Flux, list_jobs: ListJobs, note: str | None) -> None:
    """Cancel the test's unfinished jobs, and give them a moment to stop, as ``Job.cancel`` does."""
    jobs = _unfinished(flux, list_jobs())
    # Cancel the latest job first. Otherwise it could start on freed resources, or fail because of its dependency.
    begin_cancel(flux, [job.id for job in reversed(jobs)], note)
    with waiting.real_time:
        deadline = time.monotonic() + GRACE
        for job in jobs:
            job.wait("CLEANUP")
            with suppress(TimeoutError):
                job.result(time_left(deadline))
