"""The jobs that were still active when a ``follow(processes=True)`` block ended.

Their commands, such as ``sleep`` and ``date``, stay on the clock, but their Python processes return to real time. If
the clock moved on, such a process would miss its timeouts, and the job could get a result that it cannot have on a
cluster. So it holds the clock while its job is active:

* A request to move the clock fails.
* The mode ``auto`` runs in real time. The test may be about to cancel the job, so it is only ended later.
* If such a process starts when the clock has already jumped, its job is ended immediately.

The plugin fails a test in which we have ended a job (``exec/limit_report.py``).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Collection

from pytest_flux.protocol.fluid import f58
from pytest_flux.simtime.holds import FIRM, Hold
from pytest_flux.system import following

_REASON = (
    "has outlived its follow(processes=True) block, and its Python processes no longer follow the clock; "
    "wait for the job inside the block, or cancel it"
)


class OutlivingJobs:
    """``live_jobs`` lists the jobs that have yet to reach the state CLEANUP. ``end_job`` gets an id and a reason."""

    def __init__(self, live_jobs: Callable[[], Collection[int]], end_job: Callable[[int, str], None]) -> None:
        self._live_jobs = live_jobs
        self._end_job = end_job
        self._path = ""
        self._jobs: dict[str, int] = {}
        self._off_clock: set[int] = set()
        self._has_jumped = False

    def note_end_of_block(self, directory: str) -> bool:
        """Record the live jobs, also in a file for their processes. Return whether there are any."""
        self.close()
        self._jobs = {following.job_key(f58(job)): job for job in self._live_jobs()}
        self._has_jumped = False
        if self._jobs:
            self._path = following.job_list(directory)
            with open(self._path, "w") as file:
                file.write("\n".join(self._jobs))
        return bool(self._jobs)

    def note_off_clock(self, id_path: str) -> None:
        """Record a Python process in real time, whose FLUX_JOB_ID_PATH is ``id_path``."""
        for key in self._jobs.keys() & map(following.job_key, id_path.split("/")):
            self._off_clock.add(self._jobs[key])
        if self._has_jumped:
            self.end_jobs()

    def note_jump(self) -> None:
        """Record that the clock jumps."""
        self._has_jumped = True

    def holds(self) -> list[Hold]:
        """One hold for each job with such a process."""
        return [Hold(FIRM, owner=f"job {f58(job)}", reason=_REASON) for job in self._jobs_off_clock()]

    def close(self) -> None:
        """Remove the file."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._path)

    def _jobs_off_clock(self) -> list[int]:
        if self._off_clock:
            self._off_clock.intersection_update(self._live_jobs())
        return sorted(self._off_clock)

    def end_jobs(self) -> None:
        """End the jobs that hold the clock."""
        for job in self._jobs_off_clock():
            self._off_clock.remove(job)
            self._end_job(job, f"it {_REASON}")
