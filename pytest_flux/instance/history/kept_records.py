"""Remove the records of finished tests, but keep those of the jobs of wide fixtures.

All jobs of an instance write their records to one directory (``protocol/job_spool.py``). A copy of stderr is named
after its outermost job. Spools and the records of bash are named after a job or socket at any depth, so we look
inside the kept jobs to recognize those.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.feature_support import rejection_log, stderr_copy
from pytest_flux.instance.history.details import read_details
from pytest_flux.instance.history.scripts import records
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails


class KeptRecords:
    """The records of the jobs ``jobids``. ``earlier`` is the object of the previous history."""

    def __init__(self, jobids: set[int], earlier: KeptRecords | None) -> None:
        self.jobids = jobids
        # The owners in each finished job, which cannot change any more.
        self._final: dict[int, set[str]] = {}
        if earlier is not None:
            self._final = {jobid: owners for jobid, owners in earlier._final.items() if jobid in jobids}

    def remove_others(self, directory: str, make_job: Callable[[int], JobDetails]) -> None:
        """Remove the records of all other jobs. Raises OSError if it is unknown which those are."""
        # List the files first. The job or instance of each one is then known by the time that we ask.
        names = [name for name in os.listdir(directory) if not name.startswith(rejection_log.FILE)]
        owners: set[str] | None = None
        for name in names:
            if (jobid := stderr_copy.outermost_job(name)) is not None:
                is_kept = jobid in self.jobids
            else:
                if owners is None:
                    owners = self._find_owners(make_job)
                # A spool has the name of its socket.
                is_kept = (records.owner_of_file(name) or name) in owners
            if not is_kept:
                with suppress(OSError):
                    os.unlink(f"{directory}/{name}")

    def _find_owners(self, make_job: Callable[[int], JobDetails]) -> set[str]:
        owners: set[str] = set()
        for job, details in read_details([make_job(jobid) for jobid in self.jobids - self._final.keys()]):
            if details.result is not None:
                self._final[job.id] = _owners_in([job])
            elif details.t_run is not None:
                owners |= _owners_in([job])
        return owners.union(*self._final.values())


def _owners_in(jobs: Iterable[JobDetails]) -> set[str]:
    owners: set[str] = set()
    for job in jobs:
        owners |= records.owners_of(job)
        # If the steps are unknown, no check can use their records.
        with suppress(FluxError, ProtocolError):
            owners |= _owners_in(job.jobs)
    return owners
