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

from pytest_flux.clock.holds import FIRM, Hold
from pytest_flux.clock.inspection.orphans import kill_daemons
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.router import Router
from pytest_flux.embedded.broker.exec.limit_report import report_limit
from pytest_flux.environment import following
from pytest_flux.protocol.fluid import f58
from pytest_flux.system.process_table import environment_of

_REASON = (
    "has outlived its follow(processes=True) block, and its Python processes no longer follow the clock; "
    "wait for the job inside the block, or cancel it"
)


def job_path_of(pid: int) -> str:
    """The ids of the job of a process and of the jobs around it; empty outside jobs."""
    variables = environment_of(pid).decode(errors="replace").split("\0")
    return following.job_path(dict(each.partition("=")[::2] for each in variables))


class OutlivingJobs:
    """``live_jobs`` lists the jobs that have yet to reach the state CLEANUP."""

    def __init__(self, live_jobs: Callable[[], Collection[int]], router: Router, attributes: Attributes) -> None:
        self.directory = following.directory_of(f"{attributes.get('rundir')}/clock")
        self.has_had_block = False
        self._live_jobs = live_jobs
        self._router = router
        self._attributes = attributes
        self._jobs: dict[str, int] = {}
        self._off_clock: set[int] = set()
        self._has_jumped = False

    def note_end_of_block(self) -> bool:
        """Record the live jobs, also in a file for their processes. Return whether there are any."""
        self._jobs = {following.job_key(f58(job)): job for job in self._live_jobs()}
        self.has_had_block, self._has_jumped = True, False
        with open(following.job_list(self.directory), "w") as file:
            file.write("\n".join(self._jobs))
        return bool(self._jobs)

    def note_off_clock(self, pid: int) -> None:
        """Record that a Python process no longer follows the clock."""
        for key in self._jobs.keys() & map(following.job_key, job_path_of(pid).split("/")):
            self._off_clock.add(self._jobs[key])
        if self._has_jumped:
            self.end_jobs()

    def note_jump(self) -> None:
        """Record that the clock jumps."""
        self._has_jumped = True

    def holds(self) -> list[Hold]:
        """One hold for each job with such a process."""
        if self._off_clock:
            self._off_clock.intersection_update(self._live_jobs())
        return [Hold(FIRM, owner=f"job {f58(job)}", reason=_REASON) for job in sorted(self._off_clock)]

    def close(self) -> None:
        """Kill the daemons of all blocks, and remove the file."""
        if self.has_had_block:
            kill_daemons(self.directory)
            with contextlib.suppress(FileNotFoundError):
                os.unlink(following.job_list(self.directory))

    def end_jobs(self) -> None:
        """End the jobs that hold the clock."""
        jobs, self._off_clock = self._off_clock.intersection(self._live_jobs()), set()
        for job in sorted(jobs):
            report_limit(self._attributes, job, f"it {_REASON}")
            request = {"id": job, "type": "clock", "severity": 0, "note": f"it {_REASON}"}
            self._router.rpc("job-manager.raise", request, lambda _: None)
