"""The jobs inside batch jobs and allocations, for faults with ``step=``.

Each nested instance has a journal of its own, which we start to follow when a fault first looks into its job.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client.control_connection import connect
from pytest_flux.client.own_requests import own_requests
from pytest_flux.instance.fault_injection.journal import Journal, KnownJob
from pytest_flux.instance.job_selector import FIRST_ID, IdOfJob
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_state import CLEANUP, INACTIVE

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job


class Step(NamedTuple):
    """A job inside the job ``enclosing``."""

    enclosing: Job
    known: KnownJob

    @property
    def job(self) -> Job:
        """The Job through which the step is reached."""
        return self.enclosing._inner(self.known.id)


class _NestedJournal(Journal):
    """The journal of an instance that may exit at any time. That is no error: it only ends the steps."""

    is_open = True

    def read(self) -> None:
        if self.is_open:
            try:
                super().read()
            except OSError:
                self.close()

    def catch_up(self) -> None:
        if self.is_open:
            try:
                super().catch_up()
            except OSError:
                self.close()

    def close(self) -> None:
        self.is_open = False
        super().close()
        for job in self._jobs.values():
            job.state = INACTIVE


class Steps:
    """Finds steps. ``timeout`` limits the wait for each nested instance."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._journals: dict[Job, _NestedJournal] = {}
        # The steps of instances that had exited before we looked. They still count in the positions of later steps.
        self._archived: dict[Job, list[KnownJob]] = {}

    @property
    def journals(self) -> list[Journal]:
        """The journals of the nested instances that are running."""
        return [journal for journal in list(self._journals.values()) if journal.is_open]

    def close(self) -> None:
        """Close the connections."""
        for journal in self.journals:
            journal.read()
            journal.close()

    @own_requests()
    def find(self, wanted: int | str, jobs: list[Job]) -> Step | None:
        """Return the step of these jobs that has this number, id or name, or None if it has not been submitted yet.

        Numbers count the jobs' own steps. Names and ids also select the steps of steps.
        """
        if isinstance(wanted, int) and wanted < FIRST_ID and not isinstance(wanted, IdOfJob):
            steps = _in_order([step for job in jobs for step in self._steps_of(job)])
            return steps[wanted - 1] if wanted <= len(steps) else None
        steps = _in_order([step for job in jobs for step in self._descendants_of(job)])
        if isinstance(wanted, IdOfJob):
            return next((step for step in steps if step.known.id == wanted and step.job == wanted.job), None)
        live = [step for step in steps if step.known.state < CLEANUP and not step.known.is_doomed]
        named = [step for step in live if step.known.name == wanted]
        with suppress(ProtocolError):
            jobid = wanted if isinstance(wanted, int) else parse_fluid(wanted)
            named += [step for step in live if step.known.id == jobid]
        return named[0] if named else None

    def _descendants_of(self, job: Job) -> Iterator[Step]:
        for step in self._steps_of(job):
            yield step
            if step.known.is_instance:
                yield from self._descendants_of(step.job)

    def _steps_of(self, job: Job) -> list[Step]:
        if job not in self._journals and job not in self._archived:
            try:
                self._journals[job] = self._follow(job)
            except TimeoutError:
                raise
            except OSError, LookupError:
                self._archived[job] = _read_archive(job)
        known = self._journals[job].own_jobs() if job in self._journals else self._archived[job]
        return [Step(job, each) for each in known]

    def _follow(self, job: Job) -> _NestedJournal:
        client = connect(job._nested().connect_when_ready(self._timeout).uri, self._timeout)
        try:
            return _NestedJournal(client, count_purged=False)
        except BaseException:
            client.close()
            raise


def _read_archive(job: Job) -> list[KnownJob]:
    # An instance that was killed may have saved nothing.
    with suppress(OSError):
        return [KnownJob(step.id, state=INACTIVE, t_submit=step._current().t_submit) for step in job.jobs]
    return []


def _in_order(steps: list[Step]) -> list[Step]:
    return sorted(steps, key=lambda step: step.known.t_submit)
