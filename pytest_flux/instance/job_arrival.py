"""Wait until the tested code has submitted a job or a step."""

from __future__ import annotations

import errno
from collections.abc import Callable, Generator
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
    from pytest_flux.instance.history.job_names import JobNames
    from pytest_flux.instance.history.sources import JobSource, NestedJobs

_POLL_INTERVAL = 0.05
_MOST_LISTED = 10


class Arrival[J: JobDetails]:
    """The wait for the job that ``wanted`` selects. Raises TypeError or ValueError.

    ``list_ids`` returns the ids of the jobs in order, and ``make_job`` the job with an id.
    """

    def __init__(
        self, wanted: int | str, list_ids: Callable[[], list[int]], make_job: Callable[[int], J], names: JobNames
    ) -> None:
        self._wanted = job_selector("wait_job", "job", wanted)
        self._list_ids = list_ids
        self._make_job = make_job
        self._names = names
        # For an error, after which the instance may not respond: the number of jobs, and the names of the first.
        self._count = 0
        self._listed: dict[int, str] = {}

    @own_requests()
    def wait_in_instance(self, source: JobSource, timeout: float, watch: StallWatch | None) -> J:
        """Wait for a job of the test's instance. Raises TimeoutError."""
        with source.answering_within(timeout), watch.in_background() if watch else nullcontext():
            return self._wait(source.connect(), time.monotonic() + timeout)

    @own_requests()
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
        with closing(_submissions(flux, deadline)) as submissions:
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
        ids = self._list_ids()
        if (jobid := self._select(ids)) is None:
            self._count = len(ids)
            self._listed = {each: self._names.name_of(each, self._make_job) for each in ids[:_MOST_LISTED]}
            return None
        # This fails until the job can be read.
        self._names.name_of(jobid, self._make_job)
        return self._make_job(jobid)

    def _select(self, ids: list[int]) -> int | None:
        """A name selects the oldest unfinished job, as in a fault. If all have finished, it selects the last one."""
        wanted = self._wanted
        if isinstance(wanted, str):
            if (jobid := self._names.find(wanted, ids, self._make_job)) is not None:
                return jobid
            try:
                wanted = parse_fluid(wanted)
            except ProtocolError:
                return None
        elif wanted < FIRST_ID:
            return ids[wanted - 1] if wanted <= len(ids) else None
        return int(wanted) if wanted in ids else None

    def describe(self, noun: str) -> str:
        """List the jobs that have arrived, by position and name."""
        listed = enumerate(self._listed.items(), start=1)
        lines = [f"  {number}: {name} ({self._make_job(jobid)})" for number, (jobid, name) in listed]
        if not lines:
            return f"no {noun} has been submitted"
        if self._count > len(lines):
            lines.append(f"  and {self._count - len(lines)} more")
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
    # The journal begins with all active jobs, so do not open it for a job that exists already.
    yield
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
