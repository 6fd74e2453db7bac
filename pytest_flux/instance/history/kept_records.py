"""Remove the records of finished tests, but keep those of the jobs of wide fixtures.

All jobs of an instance write their records to one directory (``protocol/job_spool.py``). A copy of stderr is named
after its outermost job. Spools and the records of bash are named after a job or socket at any depth, so we look
inside the kept jobs to recognize those.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.embedded import stderr_copy
from pytest_flux.findings import rejection_log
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
        # The owners in each finished job or step, which cannot change any more. Nested instances can use the same
        # ids, so the key is the ids from the outermost job down.
        self._final: dict[tuple[int, ...], set[str]] = {}
        if earlier is not None:
            self._final = {path: owners for path, owners in earlier._final.items() if path[0] in jobids}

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
        for job, details in read_details([make_job(jobid) for jobid in self.jobids if (jobid,) not in self._final]):
            if details.result is not None or details.t_run is not None:
                owners |= self._owners_in(job, (job.id,))
        return owners.union(*self._final.values())

    def _owners_in(self, job: JobDetails, path: tuple[int, ...]) -> set[str]:
        if path in self._final:
            return self._final[path]
        # Ask this first: a job that finishes after we have listed its steps may have more.
        current = job._current()
        owners = records.owners_of(job)
        # If the steps are unknown, no check can use their records.
        with suppress(FluxError, ProtocolError):
            if current.is_instance:
                for step in job.jobs:
                    owners |= self._owners_in(step, (*path, step.id))
        if current.result is not None:
            self._final[path] = owners
        return owners
