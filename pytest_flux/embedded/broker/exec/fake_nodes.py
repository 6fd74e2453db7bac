"""Real tasks on fake nodes.

A fake node has no broker, so rank 0 runs its job shells: one for each job and node, as on a cluster. Placement, PMI,
output and signals therefore work as on any other node. Two things differ: a task must be told its host
(environment/fake_node.py), and all tasks share one machine, so this module limits their number and condenses large
jobs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.exec.condensing import representatives, starts_instance
from pytest_flux.embedded.broker.exec.options import ShellFailure, shell_options
from pytest_flux.embedded.broker.exec.placement import LimitExceeded, Placement, place
from pytest_flux.protocol.limits import MAX_CONDENSED_TASKS, MAX_FAKE_BROKERS, MAX_FAKE_TASKS
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.start import Work

_SMALL_JOB = 16
"""Stand-in jobs with at most this many tasks are condensed only once half of the limit is in use."""

_ADVICE = (
    "use smaller or fewer jobs, make a stand-in (flux_instance.program) the job's command, with the same arguments "
    "and output file for all tasks, or submit mock jobs (flux submit --mock=DURATION)"
)


class ProcessLimit:
    """Counts the tasks on fake nodes, and separately the brokers of nested instances, which need far more memory."""

    def __init__(self, rundir: str = "") -> None:
        self._rundir = rundir
        self._tasks: dict[int, int] = {}
        self._brokers: dict[int, int] = {}
        self._condensed_instances: dict[int, int] = {}

    def admit(self, work: Work, resources: ResourceSet) -> Placement | None:
        """Place the tasks of a job that is about to start, and count its processes. Raises LimitExceeded.

        None if the tasks cannot be placed: such a job fails later, with the message of its shell.
        """
        is_instance = starts_instance(work.jobspec)
        if is_instance:
            counts, limit, what = self._brokers, MAX_FAKE_BROKERS, "brokers of nested instances"
            # Programs can see that an instance is condensed, so that is only a last resort.
            most_in_full = limit - sum(counts.values())
        else:
            counts, limit, what = self._tasks, MAX_FAKE_TASKS, "real tasks"
            most_in_full = _SMALL_JOB if sum(counts.values()) < limit // 2 else 1
        placement = _place_if_possible(work, resources)
        if placement is not None and placement.ntasks > most_in_full:
            placement = placement._replace(
                condensed=representatives(work.jobspec, placement, work.job_id, self._rundir)
            )
            if is_instance and placement.condensed:
                counts, what = self._condensed_instances, "nested instances with a single broker"
        running = sum(counts.values())
        needed = len(resources) if placement is None else len(placement.condensed) or placement.ntasks
        if running + needed > limit:
            raise LimitExceeded(
                f"fake nodes share one machine and run at most {limit} {what} at a time, but this job needs {needed} "
                f"and {running} are running: {_ADVICE}"
            )
        counts[work.job_id] = needed
        return placement

    def release(self, job_id: int) -> None:
        """Stop counting a job that has finished."""
        for counts in (self._tasks, self._brokers, self._condensed_instances):
            counts.pop(job_id, None)


def _place_if_possible(work: Work, resources: ResourceSet) -> Placement | None:
    try:
        return place(work.jobspec, resources, shell_options(work.jobspec), limit=MAX_CONDENSED_TASKS)
    except LimitExceeded:
        raise
    except ShellFailure:
        return None
