"""The processes that end together with an instance, even if they are not its descendants.

Their marks name the run directory, in variables that users do not set. FLUX_URI does not count, because users export
it in their shells. While the starter of a program lives, its rule applies (``rule.py``). Once it is dead, so are its
fixtures and pools, and only other instances have a claim.
"""

from __future__ import annotations

from collections.abc import Sequence

from pytest_flux.environment.ownership.paths import belongs_to, spellings_of
from pytest_flux.environment.ownership.process import Process, identify
from pytest_flux.environment.ownership.rule import (
    BESIDE,
    STARTED_BY,
    Owner,
    is_exiting,
    is_part_of_flux,
    lineage,
    variable_of,
)
from pytest_flux.protocol import job_directory
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os


def marks_of(rundir: str) -> list[str]:
    """The marks of an instance's programs, and of its jobs. They also match any instance in a subdirectory."""
    return [f"FLUX_START_URI=local://{rundir}/", *_marks_of_jobs(rundir)]


def _marks_of_jobs(rundir: str) -> list[str]:
    return [f"FLUX_JOB_TMPDIR={each}/" for each in spellings_of(rundir)]


def find_processes(rundirs: Sequence[str]) -> list[Process]:
    """Return the jobs and programs of these instances."""
    marks = [mark for rundir in rundirs if os.path.isabs(rundir) for mark in marks_of(rundir)]
    return find_marked(marks, rundirs) if marks else []


def find_jobs(rundir: str) -> list[Process]:
    """Return the processes of an instance's jobs."""
    return find_marked(_marks_of_jobs(rundir), [rundir]) if os.path.isabs(rundir) else []


def find_programs(rundirs: Sequence[str], started_by: str) -> list[Process]:
    """Return the programs beside these instances whose STARTED_BY matches: exactly, or by a prefix ``PID-``."""
    entry = f"{STARTED_BY}={started_by}" + ("" if started_by.endswith("-") else "\0")
    found = Owner([entry], rundirs, int(started_by.partition("-")[0])).find()
    is_entered = Owner(mark for rundir in rundirs for mark in marks_of(rundir)).has_marked
    entered = [process for process, place in found.items() if place == BESIDE and is_entered(process.pid)]
    return [process for process in entered if not _is_of_unrelated_instance(process.pid, rundirs)]


def find_marked(marks: Sequence[str], rundirs: Sequence[str]) -> list[Process]:
    """Return the processes that have one of ``marks``, and that the instances in ``rundirs`` may end."""
    has_marked = Owner(marks).has_marked
    parents = [each for rundir in rundirs for each in spellings_of(rundir)]
    job_directories = tuple(f"{parent}/{job_directory.PREFIX}" for parent in parents)

    def is_ours(pid: int) -> bool:
        job = variable_of(pid, "FLUX_JOB_TMPDIR")
        if job.startswith(job_directories):
            return True
        # A nested instance moves from its job's directory to our rundir if the path is too long for sockets.
        if os.path.dirname(os.path.dirname(job)) in parents and os.getpid() in process_table.ancestors_of(pid):
            return True
        of_flux = [each for each in lineage(pid, os.getpid()) if is_part_of_flux(each)]
        if any(_is_of_unrelated_instance(each, rundirs) for each in (pid, *of_flux)):
            return False
        starter, _, token = variable_of(pid, STARTED_BY).partition("-")
        if starter.isdecimal() and not is_exiting(int(starter)):
            # The program of a test or fixture is left to its teardown, which obeys the settings and reports it.
            return not token and Owner(marks, rundirs, int(starter)).place_of(pid) is not None
        return all(map(has_marked, of_flux))

    marked = [identify(pid) for pid in process_table.process_ids() if pid != os.getpid() and has_marked(pid)]
    return [process for process in marked if is_ours(process.pid)]


def _is_of_unrelated_instance(pid: int, rundirs: Sequence[str]) -> bool:
    """Whether a process is marked by an instance whose directory lies below ``rundirs``, but which is not nested."""
    if not Owner(mark for rundir in rundirs for mark in marks_of(rundir)).has_marked(pid):
        return False
    # A nested instance may be given any directory. Its launcher still has the marks of the enclosing one.
    line = {pid, *lineage(pid, os.getpid())}
    paths = {variable_of(each, name) for each in line for name in ("FLUX_START_URI", "FLUX_JOB_TMPDIR")}
    return not any(belongs_to(path, rundir) for path in paths for rundir in rundirs)
