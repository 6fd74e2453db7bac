"""The jobs of an instance, kept up to date from the job manager's journal of events.

Unlike job-list, the journal never lags behind the job manager, and we still know a job after it has been purged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.instance.job_selector import FIRST_ID
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_state import CLEANUP, NEW, next_state
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.client import Flux

_END_OF_BACKLOG = -1


@dataclass
class KnownJob:
    """A job's state according to the journal. ``is_doomed`` is set once a fault has been sent to end it."""

    id: int
    name: str = ""
    is_mock: bool = False
    is_of_other_user: bool = False
    is_instance: bool = False
    t_submit: float = 0.0
    state: int = NEW
    has_started: bool = False
    has_succeeded: bool = False
    is_doomed: bool = False


class Selection(NamedTuple):
    """The jobs that faults may select by name or number, in an instance that also has jobs of others.

    Only jobs for whose id ``is_own`` is true count. Names select those whose ids are above ``before_run``. Numbers
    count those above ``before_test``, and those in the ranges ``of_fixtures``.
    """

    is_own: Callable[[int], bool]
    before_run: float
    before_test: float
    of_fixtures: Iterable[range] = ()

    def frozen(self) -> Selection:
        """A copy whose numbers do not change when a fixture ends."""
        return self._replace(of_fixtures=tuple(self.of_fixtures))

    def has_number(self, jobid: int) -> bool:
        """Whether numbers count a job."""
        return jobid > self.before_test or any(jobid in ids for ids in self.of_fixtures)


class Journal:
    """Follows all jobs on the connection ``client``, which it owns.

    With ``count_purged``, jobs that were purged earlier count in the job numbers. ``has_events`` is set by every
    event, and ``has_real_events`` by those of jobs that run processes; the caller clears both.
    """

    def __init__(self, client: Flux, selection: Selection | None = None, *, count_purged: bool) -> None:
        self._selection = selection
        self.has_events = self.has_real_events = False
        self._client = client
        self._latest: KnownJob | None = None
        self._jobs: dict[int, KnownJob] = {}
        self._are_all_mock = "mock" in client.rpc("config.get", {}, nodeid=0).get().get("exec", {})
        self._stream = client.rpc("job-manager.events-journal", {"full": True}, nodeid=0, streaming=True)
        while (answer := self._stream.get())["id"] != _END_OF_BACKLOG:
            self._apply_events(answer)
        # The backlog is unordered.
        self._jobs = dict(sorted(self._jobs.items()))
        self._purged = client.jobs.stats().get("inactive_purged", 0) if count_purged else 0
        # We cannot know the positions of purged jobs among the others.
        self._first_certain = self._purged + len(self.own_jobs()) + 1 if self._purged else 1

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
        job = self._jobs.setdefault(answer["id"], KnownJob(answer["id"]))
        if "jobspec" in answer:
            system = answer["jobspec"].get("attributes", {}).get("system", {})
            job.name = _name_of(answer["jobspec"], system)
            job.is_mock = self._are_all_mock or (isinstance(system.get("exec"), dict) and "test" in system["exec"])
        for event in answer["events"]:
            name, context = event["name"], event.get("context", {})
            if name == "invalidate":
                # The submission was rejected, so it has no number.
                del self._jobs[job.id]
            elif name == "submit":
                job.is_of_other_user = context.get("userid") in SIMULATED_USERIDS
                job.t_submit = event["timestamp"]
            elif name == "memo" and "uri" in context:
                job.is_instance = True
            elif name == "start":
                job.has_started = True
            elif name == "finish":
                # A fatal exception has already moved the job out of RUN.
                job.has_succeeded = context.get("status") == 0 and job.state < CLEANUP
            job.state = next_state(job.state, name, context)
        self._latest = job
        self.has_events = True
        self.has_real_events = self.has_real_events or not job.is_mock

    def own_jobs(self) -> list[KnownJob]:
        """The jobs that can be named. Those that the run has not submitted are only found by id."""
        jobs = [job for job in self._jobs.values() if not job.is_of_other_user]
        if self._selection is None:
            return jobs
        return [job for job in jobs if job.id > self._selection.before_run and self._selection.is_own(job.id)]

    def numbered_jobs(self, selection: Selection | None) -> list[KnownJob]:
        """The jobs that numbers count."""
        return [job for job in self.own_jobs() if selection is None or selection.has_number(job.id)]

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

    def has_started(self, wanted: int | str, selection: Selection | None = None) -> bool:
        """Whether the job with this number or id, or any job of this name, has started. It may have finished."""
        if any(job.name == wanted and job.has_started for job in self.own_jobs()):
            return True
        job = self.find(wanted, selection)
        return job is not None and job.has_started

    def id_named_by(self, wanted: int | str) -> int | None:
        """Return the id if ``wanted`` is the id of a job; None for a number or a name, which other jobs may get."""
        if isinstance(wanted, int):
            return wanted if wanted >= FIRST_ID else None
        job = self.find(wanted)
        return None if job is None or job.name == wanted else job.id

    def find(self, wanted: int | str, selection: Selection | None = None) -> KnownJob | None:
        """Return the job with this number, id or name, or None if it has not been submitted yet.

        A name selects the oldest job of that name that is not already ending.
        """
        if isinstance(wanted, str):
            for job in self.own_jobs():
                if job.name == wanted and job.state < CLEANUP and not job.is_doomed:
                    return job
            # A name such as "fit" is also a well-formed id, so we cannot tell the two apart in advance.
            with suppress(ProtocolError):
                return self._jobs.get(parse_fluid(wanted))
            return None
        if wanted >= FIRST_ID:
            return self._jobs.get(wanted)
        jobs = self.numbered_jobs(selection)
        index = wanted - self._purged - 1
        return jobs[index] if index < len(jobs) else None


def _name_of(jobspec: dict[str, Any], system: dict[str, Any]) -> str:
    """The name that `flux jobs` shows: the job's own, or else that of its program."""
    with suppress(LookupError, TypeError):
        return str(system["job"]["name"])
    with suppress(LookupError, TypeError):
        return str(jobspec["tasks"][0]["command"][0]).rpartition("/")[2]
    return ""
