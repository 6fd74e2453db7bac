"""The jobs of an instance, kept up to date from the job manager's journal of events.

Unlike job-list, the journal never lags behind the job manager, and we still know a job after it has been purged.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.instance.fault_injection.known_jobs import KnownJob, KnownJobs, Selection
from pytest_flux.instance.job_selector import FIRST_ID
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import CLEANUP, NEW, next_state
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.client import Flux

_END_OF_BACKLOG = -1


class Journal(KnownJobs):
    """Follows all jobs on the connection ``client``, which it owns.

    With ``count_purged``, jobs that were purged earlier count in the job numbers. ``has_events`` is set by every
    event, and ``has_real_events`` by those of jobs that run processes; the caller clears both.
    """

    def __init__(self, client: Flux, selection: Selection | None = None, *, count_purged: bool) -> None:
        super().__init__(selection)
        self.has_events = self.has_real_events = False
        self._client = client
        self._latest: KnownJob | None = None
        self._are_all_mock = "mock" in client.rpc("config.get", {}, nodeid=0).get().get("exec", {})
        self._stream = client.rpc("job-manager.events-journal", {"full": True}, nodeid=0, streaming=True)
        backlog = []
        while (answer := self._stream.get())["id"] != _END_OF_BACKLOG:
            backlog.append(answer)
        # The backlog is unordered.
        for answer in sorted(backlog, key=lambda answer: answer["id"]):
            self._apply_events(answer)
        self._purged = client.jobs.stats().get("inactive_purged", 0) if count_purged else 0
        # We cannot know the positions of purged jobs among the others.
        self._first_certain = self._purged + len(self.numbered_jobs()) + 1 if self._purged else 1

    def fileno(self) -> int:
        """The descriptor that becomes readable when :meth:`read` has something to do."""
        return self._client.fileno()

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    def read(self) -> None:
        """Process the events that have arrived."""
        self._client.dispatch()
        # An error ends the stream, for example at shutdown. The faults that still wait are then reported as missed.
        with suppress(FluxError):
            while self._stream.is_ready():
                self._apply_events(self._stream.get())

    def catch_up(self) -> None:
        """Process all events that the job manager has posted so far."""
        with suppress(FluxError):
            self._client.rpc("job-manager.getinfo", nodeid=0).get()
        self.read()

    def wait_for_job_list(self, timeout: float) -> None:
        """Wait until job-list, which reads the same journal in the same order, knows all events so far."""
        self.catch_up()
        if self._latest is not None and self._latest.state != NEW:
            request = {"id": self._latest.id, "state": self._latest.state, "attrs": []}
            # The job may have been purged.
            with suppress(FluxError, TimeoutError):
                self._client.rpc("job-list.list-id", request, nodeid=0).get(timeout)

    def _apply_events(self, answer: dict[str, Any]) -> None:
        job = self.with_id(answer["id"]) or KnownJob(answer["id"])
        if "jobspec" in answer:
            system = answer["jobspec"].get("attributes", {}).get("system", {})
            job.name = _name_of(answer["jobspec"], system)
            job.is_mock = self._are_all_mock or (isinstance(system.get("exec"), dict) and "test" in system["exec"])
        for event in answer["events"]:
            name, context = event["name"], event.get("context", {})
            if name == "submit":
                job.is_of_other_user = context.get("userid") in SIMULATED_USERIDS
                job.t_submit = event["timestamp"]
            elif name == "memo" and "uri" in context:
                job.is_instance = True
            elif name == "start":
                job.t_start = event["timestamp"]
            elif name == "finish":
                # A fatal exception has already moved the job out of RUN.
                job.has_succeeded = context.get("status") == 0 and job.state < CLEANUP
            job.state = next_state(job.state, name, context)
        if any(event["name"] == "invalidate" for event in answer["events"]):
            self.remove(job)
        else:
            self.update(job)
        self._latest = job
        self.has_events = True
        self.has_real_events = self.has_real_events or not job.is_mock

    def validate(self, wanted: int | str) -> None:
        """Raise ValueError if :meth:`find` can never return a job for ``wanted``."""
        if isinstance(wanted, str):
            return
        if wanted < self._first_certain:
            raise ValueError(
                f"job {wanted} cannot be identified because jobs have been purged; pass the Job or its id"
            )
        if FIRST_ID <= wanted < max(self._jobs, default=0) and wanted not in self._jobs:
            raise ValueError(f"the instance has no job with the id {wanted}")


def _name_of(jobspec: dict[str, Any], system: dict[str, Any]) -> str:
    """The name that `flux jobs` shows: the job's own, or else that of its program."""
    with suppress(LookupError, TypeError):
        return str(system["job"]["name"])
    with suppress(LookupError, TypeError):
        return str(jobspec["tasks"][0]["command"][0]).rpartition("/")[2]
    return ""
