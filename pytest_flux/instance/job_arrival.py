"""Wait until the tested code has submitted a job or a step."""

from __future__ import annotations

import errno
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, nullcontext, suppress
from typing import TYPE_CHECKING

from pytest_flux.client import waiting
from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.story import clock_state
from pytest_flux.clock.errors import MOVE_THE_CLOCK
from pytest_flux.instance.history.sources import has_exited
from pytest_flux.instance.job_selector import FIRST_ID, job_selector
from pytest_flux.instance.job_sync import time_left
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.clock.driving.stalls import StallWatch
    from pytest_flux.instance.history.details import JobDetails
    from pytest_flux.instance.history.sources import JobSource, NestedJobs

_POLL_INTERVAL = 0.05
_MOST_LISTED = 10


class Arrival[J: JobDetails]:
    """The wait for the job that ``wanted`` selects in the result of ``list_jobs``. Raises TypeError or ValueError."""

    def __init__(self, wanted: int | str, list_jobs: Callable[[], Sequence[J]]) -> None:
        self._wanted = job_selector("wait_job", "job", wanted)
        self._list_jobs = list_jobs
        self._names: dict[J, str] = {}

    def wait_in_instance(self, source: JobSource, timeout: float, watch: StallWatch | None) -> J:
        """Wait for a job of the test's instance. Raises TimeoutError."""
        with source.answering_within(timeout), watch.in_background() if watch else nullcontext():
            return self._wait(source.connect(), time.monotonic() + timeout)

    def wait_in_job(self, nested: NestedJobs, timeout: float) -> J:
        """Wait for a step. Raises TimeoutError, and LookupError if its instance exits without the step."""
        deadline = time.monotonic() + timeout
        try:
            return self._wait(nested.connect_when_ready(timeout), deadline)
        except OSError as error:
            if not has_exited(error):
                raise
        if (step := self._find()) is None:
            raise LookupError(f"its instance has exited without a step {self._wanted!r}")
        return step

    def _wait(self, flux: Flux, deadline: float) -> J:
        with own_requests(), closing(_submissions(flux, deadline)) as submissions:
            for _ in submissions:
                if (job := self._find_when_readable(deadline)) is not None:
                    return job
        raise TimeoutError

    def _find_when_readable(self, deadline: float) -> J | None:
        """flux-core announces a job a moment before it writes the job's event log."""
        while True:
            try:
                return self._find()
            except FluxError as error:
                if error.errnum != errno.ENOENT:
                    raise
            if not time_left(deadline):
                return None
            _pause(deadline)

    def _find(self) -> J | None:
        """A name selects the oldest unfinished job, as in a fault. If all have finished, it selects the last one."""
        jobs, wanted = self._list_jobs(), self._wanted
        self._names |= {job: job.name for job in jobs if job not in self._names}
        if isinstance(wanted, int) and wanted < FIRST_ID:
            return jobs[wanted - 1] if wanted <= len(jobs) else None
        if named := [job for job in jobs if self._names[job] == wanted]:
            return next(
                (job for job in named if job._partial_result().state not in ("CLEANUP", "INACTIVE")), named[-1]
            )
        with suppress(ProtocolError):
            jobid = wanted if isinstance(wanted, int) else parse_fluid(wanted)
            return next((job for job in jobs if job.id == jobid), None)
        return None

    def describe(self, noun: str) -> str:
        """List the jobs that have arrived, by position and name."""
        lines = [f"  {number}: {name} ({job})" for number, (job, name) in enumerate(self._names.items(), start=1)]
        if not lines:
            return f"no {noun} has been submitted"
        if len(lines) > _MOST_LISTED:
            lines[_MOST_LISTED:] = [f"  and {len(lines) - _MOST_LISTED} more"]
        return "\n".join([f"{noun}s that have been submitted:", *lines])

    def describe_timeout(self, source: JobSource, timeout: float) -> str:
        """The text of the error of :meth:`wait_in_instance`."""
        text = f"wait_job(): job {self._wanted!r} has not been submitted within {timeout:g} s; {self.describe('job')}"
        with own_requests(), suppress(OSError), source.answering_within(0):
            state = clock_state(source.connect())
            if state["is_stopped"] and state.get("next") is not None:
                text += f"\n{MOVE_THE_CLOCK}"
        return text


def _submissions(flux: Flux, deadline: float) -> Generator[None]:
    """Yield now, and then whenever jobs may have been submitted, until the deadline."""
    stream = flux.rpc("job-manager.events-journal", {"allow": {"validate": 1}}, nodeid=0, streaming=True)
    try:
        yield
        while time_left(deadline):
            try:
                stream.get(time_left(deadline))
                while stream.is_ready():
                    stream.get()
            except FluxError as error:
                if error.errnum == errno.ENODATA:
                    raise ConnectionResetError(errno.ECONNRESET, "the instance is shutting down") from None
                if error.errnum != errno.EPERM:
                    raise
                # The guests of a real cluster may not read the journal.
                _pause(deadline)
            yield
    finally:
        with suppress(OSError):
            stream.cancel("job-manager.events-journal-cancel")
        stream.abandon()


def _pause(deadline: float) -> None:
    with waiting.real_time:
        time.sleep(min(_POLL_INTERVAL, time_left(deadline)))
