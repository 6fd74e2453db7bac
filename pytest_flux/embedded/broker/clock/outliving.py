"""The jobs that were still active when a ``follow(processes=True)`` block ended.

Their commands, such as ``sleep`` and ``date``, stay on the clock, but their Python processes return to real time. If
the clock moved on, such a process would miss its timeouts, and the job could get a result that it cannot have on a
cluster. We call it a *stray*, and never let the clock jump while its job is active:

* A request to move the clock fails.
* The mode ``auto`` runs in real time. The test may be about to cancel the job, so it is only ended after PATIENCE.
* If a stray starts when the clock has already jumped, its job is ended immediately.

The plugin fails a test in which we have ended a job (``exec/limit_report.py``).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Collection

from pytest_flux.protocol.fluid import f58
from pytest_flux.system import following

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

PATIENCE = 5.0
"""Real seconds."""

_REASON = (
    "has outlived its follow(processes=True) block, and its Python processes no longer follow the clock; "
    "wait for the job inside the block, or cancel it"
)


class OutlivingJobs:
    """``live_jobs`` lists the jobs that have yet to reach the state CLEANUP. ``end_job`` gets an id and a reason."""

    def __init__(
        self, reactor: Reactor, live_jobs: Callable[[], Collection[int]], end_job: Callable[[int, str], None]
    ) -> None:
        self._reactor = reactor
        self._live_jobs = live_jobs
        self._end_job = end_job
        self._path = ""
        self._jobs: dict[str, int] = {}
        self._with_strays: set[int] = set()
        self._has_jumped = False
        self._patience: Timer | None = None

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

    def note_stray(self, id_path: str) -> None:
        """Record a Python process in real time, whose FLUX_JOB_ID_PATH is ``id_path``."""
        for key in self._jobs.keys() & map(following.job_key, id_path.split("/")):
            self._with_strays.add(self._jobs[key])
        if self._has_jumped:
            self._end_jobs()

    def note_jump(self) -> None:
        """Record that the clock jumps."""
        self._has_jumped = True

    def refusal(self) -> str:
        """Why the clock must not jump; empty if it may."""
        jobs = self._jobs_with_strays()
        if not jobs:
            return ""
        more = f" (and {len(jobs) - 1} more like it)" if jobs[1:] else ""
        return f"the clock cannot move because job {f58(jobs[0])}{more} {_REASON}"

    def note_running_clock(self, is_auto: Callable[[], bool]) -> None:
        """Record that the mode ``auto`` lets the clock run in real time."""

        def give_up() -> None:
            self._patience = None
            if is_auto():
                self._end_jobs()

        if self._jobs_with_strays() and self._patience is None:
            self._patience = self._reactor.call_later(PATIENCE, give_up)

    def close(self) -> None:
        """Remove the file."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._path)

    def _jobs_with_strays(self) -> list[int]:
        if self._with_strays:
            self._with_strays.intersection_update(self._live_jobs())
        if not self._with_strays and self._patience is not None:
            self._patience.cancel()
            self._patience = None
        return sorted(self._with_strays)

    def _end_jobs(self) -> None:
        for job in self._jobs_with_strays():
            self._with_strays.remove(job)
            self._end_job(job, f"it {_REASON}")
