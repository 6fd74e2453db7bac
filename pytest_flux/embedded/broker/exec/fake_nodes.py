"""Real tasks on fake nodes.

A fake node has no broker, so rank 0 runs its job shells: one for each job and node, as on a cluster. Placement, PMI,
output and signals therefore work as on any other node. Two things differ: a task must be told its host
(system/fake_node.py), and all tasks share one machine, so this module limits their number.
"""

from __future__ import annotations

import contextlib
import os

from pytest_flux.embedded.broker.exec.options import ShellFailure, shell_options
from pytest_flux.embedded.broker.exec.placement import place
from pytest_flux.protocol.limits import MAX_FAKE_BROKERS, MAX_FAKE_TASKS
from pytest_flux.protocol.resource_set import ResourceSet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.start import Work


class ProcessLimit:
    """Counts the tasks on fake nodes, and separately the brokers of nested instances, which need far more memory."""

    def __init__(self) -> None:
        self._tasks: dict[int, int] = {}
        self._brokers: dict[int, int] = {}

    def admit(self, work: Work) -> str | None:
        """Count the tasks of a job that is about to start. If they would exceed a limit, return the reason."""
        resources = ResourceSet.decode(work.resources)
        needed = len(resources)
        # A job whose tasks cannot be placed fails later, with the message of its shell.
        with contextlib.suppress(ShellFailure):
            needed = place(work.jobspec, resources, shell_options(work.jobspec)).ntasks
        program, *arguments = work.jobspec["tasks"][0]["command"]
        if os.path.basename(program) == "flux" and arguments[:1] in (["broker"], ["start"]):
            counts, limit, what = self._brokers, MAX_FAKE_BROKERS, "brokers of nested instances"
        else:
            counts, limit, what = self._tasks, MAX_FAKE_TASKS, "real tasks"
        running = sum(counts.values())
        if running + needed > limit:
            return (
                f"fake nodes share one machine and run at most {limit} {what} at a time, but this job needs {needed} "
                f"and {running} are running: use smaller or fewer jobs, or mock jobs (flux submit --mock=DURATION)"
            )
        counts[work.job_id] = needed
        return None

    def release(self, job_id: int) -> None:
        """Stop counting a job that has finished."""
        self._tasks.pop(job_id, None)
        self._brokers.pop(job_id, None)
