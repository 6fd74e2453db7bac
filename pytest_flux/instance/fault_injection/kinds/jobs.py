"""Faults of one job."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pytest_flux.client.jobs import signal_number
from pytest_flux.client.own_requests import own_requests
from pytest_flux.instance.fault_injection.base import (
    REASON,
    STARTED,
    ImpossibleFault,
    Lasting,
    OfJob,
    OfJobOrStep,
    TooLate,
)
from pytest_flux.instance.fault_injection.target import Instance, time_of
from pytest_flux.instance.job_selector import IdOfJob
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.job_state import NEW, RUN, URGENCY_HOLD
from pytest_flux.system.unpatched import signal, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.fault_injection.known_jobs import KnownJob


@dataclass(frozen=True, kw_only=True, repr=False)
class kill(OfJobOrStep):  # noqa: N801
    """A job's tasks receive a signal. The default is SIGKILL, which Linux sends when memory runs out.

    ``step`` selects a job inside a batch job or allocation, in the same ways as ``job``. A position counts the steps
    of all of the test's jobs, and a name also finds the step of a step. With both keywords, as in ``kill(job=2,
    step=1)``, only the steps of that job count.
    """

    signal: int | str = 9

    def __post_init__(self) -> None:
        super().__post_init__()
        text = (
            f"kill(signal={self.signal!r}): expected a name such as 'TERM', or a number from 1 to {signal.NSIG - 1}"
        )
        given: object = self.signal
        if isinstance(given, bool) or not isinstance(given, (int, str)):
            raise TypeError(text)
        try:
            number = signal_number(given)
        except ValueError as error:
            raise ImpossibleFault(f"kill(): {error}") from None
        if not 0 < number < signal.NSIG:
            raise ImpossibleFault(text)
        object.__setattr__(self, "signal", number)

    @property
    def is_fatal(self) -> bool:
        """Whether the signal is SIGKILL. A job may handle the others."""
        return self.signal == signal.SIGKILL

    def hit(self, flux: Instance, job_id: int) -> None:
        """Send the signal, once the tasks exist."""
        # The event log that Job.kill() reads may lag behind the journal.
        with suppress(LookupError):
            self.connect(flux).jobs.wait_event(job_id, "start", timeout=flux.settings.timeout)
        job = self.step.job if isinstance(self.step, IdOfJob) else flux.job(job_id)
        job.kill(signal_number(self.signal))


@dataclass(frozen=True, kw_only=True, repr=False)
class preempt(OfJobOrStep):  # noqa: N801
    """A job is preempted by a more important one: it gets a ``preempt`` exception."""

    def hit(self, flux: Instance, job_id: int) -> None:
        """Raise the exception."""
        payload = {"id": job_id, "type": "preempt", "severity": 0, "note": REASON}
        self.connect(flux).rpc("job-manager.raise", payload).get(flux.settings.timeout)

    def wait_until_visible(self, flux: Instance, deadline: float) -> None:
        """Wait until the job's event log has the exception."""
        _wait_for_exception(self.connect(flux), self.job_id, deadline)


@dataclass(frozen=True, kw_only=True, repr=False)
class time_out(OfJobOrStep):  # noqa: N801
    """A job reaches its time limit: it gets a ``timeout`` exception."""

    def hit(self, flux: Instance, job_id: int) -> None:
        """Let the job's allocation expire now. The time limit that the job has requested stays as it is."""
        event = {"id": job_id, "name": "resource-update", "context": {"expiration": time_of(flux)}}
        self.connect(flux).rpc("job-manager.post-event.post", event).get(flux.settings.timeout)

    def wait_until_visible(self, flux: Instance, deadline: float) -> None:
        """Wait until the job's event log has the exception."""
        _wait_for_exception(self.connect(flux), self.job_id, deadline)


def _wait_for_exception(client: Flux, job_id: int, deadline: float) -> None:
    """Wait for a fatal exception, unless the job finishes first. Raises TimeoutError."""
    for event in client.jobs.watch(job_id, timeout=max(deadline - time.monotonic(), 0)):
        if event["name"] == "finish" or (event["name"] == "exception" and event["context"]["severity"] == 0):
            return


@dataclass(frozen=True, kw_only=True, repr=False)
class hold(OfJob, Lasting):  # noqa: N801
    """A submitted job is held: it does not start, even if resources are free. Jobs that have started are not held."""

    ends_job = False

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.after is not None:
            raise TypeError(
                f"hold(after={self.after!r}): the delay would count from the start of the job, which is too late to "
                "hold it; use at=, after_job= or when="
            )

    def can_hit(self, job: KnownJob) -> bool:
        """Whether the job is waiting. Raises TooLate if it has started."""
        if job.state >= RUN:
            raise TooLate(STARTED)
        return job.state != NEW

    def hit(self, flux: Instance, job_id: int) -> None:
        """Set the urgency to 0, and wait until this change is in the job's event log, which :meth:`end` reads."""
        flux.client.jobs.urgency(job_id, URGENCY_HOLD)
        flux.client.jobs.wait_event(job_id, "urgency")

    def end(self, flux: Instance, others: Sequence[hold]) -> None:
        """Restore the urgency that the job had before the fault, unless the code under test has set another one."""
        if any(other.job == self.job for other in others):
            return
        # The job may have been canceled, purged, or released and started.
        with suppress(FluxError):
            urgencies = self._read_urgencies(flux, self.job_id)
            if urgencies[-1] == URGENCY_HOLD:
                flux.client.jobs.urgency(self.job_id, urgencies[-2])

    def has_survived(self, flux: Instance) -> bool:
        """Whether the job is still held."""
        return self._read_urgencies(flux, self.job_id)[-1] == URGENCY_HOLD

    def is_redundant(self, flux: Instance, others: Sequence[hold]) -> bool:
        """Whether another fault holds the job. If it were held twice, :meth:`end` would restore the urgency 0."""
        is_shared = any(other.job == self.job for other in others)
        return is_shared and self._read_urgencies(flux, self.job_id)[-1] == URGENCY_HOLD

    @own_requests()
    def _read_urgencies(self, flux: Instance, job_id: int) -> list[int]:
        """All urgencies that the job has had, the present one last."""
        log = decode_eventlog(flux.client.jobs.lookup(job_id, "eventlog")["eventlog"])
        return [event["context"]["urgency"] for event in log if event["name"] in ("submit", "urgency")]
