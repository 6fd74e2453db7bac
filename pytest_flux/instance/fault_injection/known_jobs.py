"""The jobs of one instance, as faults select them.

A waiting fault looks for its job after every event. So the jobs are indexed, or a sweep would take quadratic time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from pytest_flux.instance.job_selector import FIRST_ID
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_state import CLEANUP, NEW


@dataclass
class KnownJob:
    """A job's state according to the journal. ``is_doomed`` is set once a fault has been sent to end it."""

    id: int
    name: str = ""
    is_mock: bool = False
    is_of_other_user: bool = False
    is_instance: bool = False
    t_submit: float = 0.0
    t_start: float | None = None
    state: int = NEW
    has_succeeded: bool = False
    is_doomed: bool = False

    @property
    def has_started(self) -> bool:
        """Whether the job has had its ``start`` event. It may have finished."""
        return self.t_start is not None

    @property
    def is_ending(self) -> bool:
        """Whether the job has finished, or is about to."""
        return self.state >= CLEANUP or self.is_doomed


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


class KnownJobs:
    """Jobs in the order of submission. With a ``selection``, those of others are only found by id."""

    def __init__(self, selection: Selection | None = None) -> None:
        self._selection = selection
        self._jobs: dict[int, KnownJob] = {}
        # The number of earlier jobs, which count in positions.
        self._purged = 0
        # These indexes lack the jobs of simulated users.
        self._in_order: list[KnownJob] = []
        self._started: defaultdict[str, dict[int, KnownJob]] = defaultdict(dict)
        self._unfinished: defaultdict[str, dict[int, KnownJob]] = defaultdict(dict)
        self._instances: dict[int, KnownJob] = {}
        self._running_instances: dict[int, KnownJob] = {}

    def update(self, job: KnownJob) -> None:
        """Add a job, or note that it has changed."""
        is_new = job.id not in self._jobs
        self._jobs[job.id] = job
        if job.is_of_other_user:
            return
        if is_new:
            self._in_order.append(job)
        if job.has_started:
            self._started[job.name][job.id] = job
        if job.is_instance:
            self._instances[job.id] = self._running_instances[job.id] = job
        # flux-core sends the name only with a later event.
        if job.name:
            self._unfinished[job.name][job.id] = job
        if job.state >= CLEANUP:
            self._unfinished[job.name].pop(job.id, None)
            self._running_instances.pop(job.id, None)

    def remove(self, job: KnownJob) -> None:
        """Forget a submission that was rejected, so that it has no number."""
        self._unfinished[job.name].pop(job.id, None)
        if self._jobs.pop(job.id, None) is not None and not job.is_of_other_user:
            self._in_order.remove(job)

    def _select(self, jobs: Iterable[KnownJob], numbered_by: Selection | None = None) -> Iterator[KnownJob]:
        """Leave out the jobs that the run has not submitted, and those that have no number in ``numbered_by``."""
        own = self._selection
        for job in jobs:
            is_own = own is None or (job.id > own.before_run and own.is_own(job.id))
            if is_own and (numbered_by is None or numbered_by.has_number(job.id)):
                yield job

    def numbered_jobs(self, selection: Selection | None = None) -> list[KnownJob]:
        """The jobs that numbers count. The caller must not change the list."""
        if self._selection is None and selection is None:
            return self._in_order
        return list(self._select(self._in_order, selection))

    def instances(self, selection: Selection | None = None) -> list[KnownJob]:
        """Those of :meth:`numbered_jobs` in which an instance runs or has run."""
        return list(self._select(self._instances.values(), selection))

    def running_instances(self) -> list[KnownJob]:
        """The jobs in which an instance runs now."""
        return list(self._select(self._running_instances.values()))

    def first_started(self, wanted: int | str, selection: Selection | None = None) -> KnownJob | None:
        """Return the job with this number or id, or the first job of this name, if it has started."""
        job = None
        if isinstance(wanted, str):
            job = next(self._select(self._started[wanted].values()), None)
        job = job or self.find(wanted, selection)
        return job if job is not None and job.has_started else None

    def id_named_by(self, wanted: int | str) -> int | None:
        """Return the id if ``wanted`` is the id of a job; None for a number or a name, which other jobs may get."""
        if isinstance(wanted, int):
            return wanted if wanted >= FIRST_ID else None
        job = self.find(wanted)
        return None if job is None or job.name == wanted else job.id

    def with_id(self, jobid: int) -> KnownJob | None:
        """Return the job with this id, even if the id is as small as a number."""
        return self._jobs.get(jobid)

    def find(self, wanted: int | str, selection: Selection | None = None) -> KnownJob | None:
        """Return the job with this number, id or name, or None if it has not been submitted yet.

        A name selects the oldest job of that name that is not already ending.
        """
        if isinstance(wanted, str):
            for job in self._select(self._unfinished[wanted].values()):
                if not job.is_ending:
                    return job
            # A name such as "fit" is also a well-formed id, so we cannot tell the two apart in advance.
            with suppress(ProtocolError):
                return self.with_id(parse_fluid(wanted))
            return None
        if wanted >= FIRST_ID:
            return self.with_id(wanted)
        jobs = self.numbered_jobs(selection)
        index = wanted - self._purged - 1
        return jobs[index] if index < len(jobs) else None
