"""The jobs inside batch jobs and allocations, for faults with ``step=``.

Each nested instance has a journal of its own, which we start to follow when a fault first looks into its job.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client.control_connection import connect
from pytest_flux.client.own_requests import own_requests
from pytest_flux.instance.fault_injection.journal import Journal
from pytest_flux.instance.fault_injection.known_jobs import KnownJob, KnownJobs
from pytest_flux.instance.job_selector import FIRST_ID, IdOfJob
from pytest_flux.protocol.job_state import INACTIVE

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.target import Instance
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
    """Finds the steps of an instance's jobs."""

    def __init__(self, flux: Instance) -> None:
        self._flux = flux
        # This includes instances that had exited before we looked. They still count in the positions of later steps.
        self._known: dict[Job, KnownJobs] = {}
        self._journals: list[_NestedJournal] = []

    @property
    def journals(self) -> list[Journal]:
        """The journals of the nested instances that are running."""
        return [journal for journal in self._journals if journal.is_open]

    def close(self) -> None:
        """Close the connections."""
        for journal in self.journals:
            journal.read()
            journal.close()

    @own_requests()
    def find(self, wanted: int | str, jobs: list[KnownJob]) -> Step | None:
        """Return the step of these jobs that has this number, id or name, or None if it has not been submitted yet.

        Numbers count the jobs' own steps. Names and ids also select the steps of steps, but none that is ending.
        """
        enclosing = [self._flux.job(job.id) for job in jobs if job.is_instance]
        if isinstance(wanted, IdOfJob):
            for job in self._with_descendants(enclosing, KnownJobs.instances):
                if job == wanted.job._enclosing and (known := self._steps_of(job).with_id(wanted)):
                    return Step(job, known)
            return None
        if isinstance(wanted, int) and wanted < FIRST_ID:
            return self._find_by_number(wanted, enclosing)
        steps = [
            Step(job, known)
            for job in self._with_descendants(enclosing, KnownJobs.running_instances)
            if (known := self._steps_of(job).find(wanted)) and not known.is_ending
        ]
        return min(steps, key=lambda step: (step.known.name != wanted, step.known.t_submit), default=None)

    def _find_by_number(self, number: int, jobs: list[Job]) -> Step | None:
        lists = {job: self._steps_of(job).numbered_jobs() for job in jobs}
        if number > sum(map(len, lists.values())):
            return None
        steps = [Step(job, known) for job, each in lists.items() for known in each]
        return sorted(steps, key=lambda step: step.known.t_submit)[number - 1]

    def _with_descendants(self, jobs: list[Job], instances: Callable[[KnownJobs], list[KnownJob]]) -> Iterator[Job]:
        for job in jobs:
            yield job
            inner = [job._inner(known.id) for known in instances(self._steps_of(job))]
            yield from self._with_descendants(inner, instances)

    def _steps_of(self, job: Job) -> KnownJobs:
        if job not in self._known:
            try:
                journal = self._follow(job)
            except TimeoutError:
                raise
            except OSError, LookupError:
                self._known[job] = _read_archive(job)
            else:
                self._known[job] = journal
                self._journals = [*(each for each in self._journals if each.is_open), journal]
        return self._known[job]

    def _follow(self, job: Job) -> _NestedJournal:
        timeout = self._flux.settings.timeout
        client = connect(job._nested().connect_when_ready(timeout).uri, timeout)
        try:
            return _NestedJournal(client, count_purged=False)
        except BaseException:
            client.close()
            raise


def _read_archive(job: Job) -> KnownJobs:
    known = KnownJobs()
    # An instance that was killed may have saved nothing.
    with suppress(OSError):
        for step in job.jobs:
            known.update(KnownJob(step.id, state=INACTIVE, t_submit=step._current().t_submit))
    return known
