"""What the jobs of a broker are doing. No question here creates a subsystem: one that does not exist is idle."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.protocol.job_state import CLEANUP
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.subsystems import Existing


class Activity:
    """The queries with which the virtual clock decides whether time may jump."""

    def __init__(self, existing: Existing) -> None:
        self._existing = existing

    @property
    def is_busy(self) -> bool:
        """Whether processes of jobs are running."""
        return self._existing.executor is not None and self._existing.executor.is_busy

    @property
    def is_settled(self) -> bool:
        """Whether no job is being started or killed at the moment."""
        return self._existing.executor is None or self._existing.executor.is_settled

    def newest_job(self) -> int:
        """The id of the job that was submitted last, or 0."""
        if self._existing.manager is None:
            return 0
        return self._existing.manager.table.max_jobid

    def has_slow_kill(self) -> bool:
        """Whether a job that is being killed is slow to exit."""
        return self._existing.executor is not None and self._existing.executor.has_slow_kill()

    def killed_jobs(self) -> list[int]:
        """The ids of the jobs that are being killed."""
        if self._existing.executor is None:
            return []
        return self._existing.executor.killed_jobs()

    def has_active_jobs(self) -> bool:
        """Whether any job is pending or running."""
        return self._existing.manager is not None and bool(self._existing.manager.table.active)

    def live_jobs(self) -> list[int]:
        """The ids of the jobs that have yet to reach the state CLEANUP."""
        if self._existing.manager is None:
            return []
        return [job.id for job in self._existing.manager.table.active.values() if job.state < CLEANUP]

    def waits_for_site(self) -> bool:
        """Whether a job, other than those of simulated users, is waiting for resources, a prolog or an epilog."""
        if self._existing.manager is None:
            return False
        jobs = self._existing.manager.table.active.values()
        return any(job.is_queued or job.perilogs for job in jobs if job.userid not in SIMULATED_USERIDS)

    def count_job_events(self) -> int:
        """The number of events that all jobs have had so far."""
        return 0 if self._existing.manager is None else self._existing.manager.journal.count

    def shell_pids(self, *, spare: bool) -> list[int]:
        """The process ids of the shells of running jobs, or of those that are kept for future jobs."""
        return [] if self._existing.shells is None else self._existing.shells.pids(spare=spare)

    def helpers(self) -> set[object]:
        """The running commands of the site: cron tasks, prologs, epilogs and housekeeping."""
        scripts = (
            ()
            if self._existing.manager is None
            else (self._existing.manager.alloc.housekeeping, self._existing.manager.perilog)
        )
        return {helper for part in (*scripts, self._existing.cron) if part is not None for helper in part.running}
