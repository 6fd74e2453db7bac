"""A fault in a plan, and what it still waits for once its ``at=`` has passed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from pytest_flux.clock.clock import seconds_of
from pytest_flux.clock.conditions import is_true
from pytest_flux.instance.fault_injection.base import FINISHED, Fault, OfStep, TooLate
from pytest_flux.instance.fault_injection.target import Instance, time_of
from pytest_flux.instance.job_selector import IdOfJob

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.known_jobs import KnownJob, KnownJobs, Selection
    from pytest_flux.instance.fault_injection.steps import Steps
    from pytest_flux.instance.job import Job

ROUNDING = 1e-6
"""A virtual clock counts microseconds, so it may stop this many seconds before a time that we have asked for."""

_NOT_DUE = "its time never came"


def _as_selector(job: object) -> int | str:
    """A fault has replaced a Job by its id."""
    assert isinstance(job, (int, str))
    return job


@dataclass(eq=False)
class Entry:
    """A planned fault. ``bound`` is the same fault, aimed at the ``job`` or the nodes that it has hit.

    ``obstacle`` is the reason why it has not happened, and empty once it has. Only faults that are ``expected`` are
    reported if they never happen. ``idle_mark`` is the value of ``Plan._idle_mark`` when the fault began.
    """

    fault: Fault
    bound: Fault
    is_expected: bool
    obstacle: str = _NOT_DUE
    job: KnownJob | None = None
    # If ``job`` is a step, the Job through which it is reached.
    step: Job | None = None
    place: str = ""
    idle_mark: int | None = None
    was_skipped: bool = False
    # The ids of the jobs that the fault names by id, and of the one that it has hit, as of the last stop.
    job_ids: tuple[int, ...] = ()
    has_lost_job: bool = False
    is_reported: bool = False
    # The jobs that numbers counted when the fault was planned; None for all.
    selection: Selection | None = None
    # The end of the delay ``after=``, once it has begun, and whether that is all that the fault waits for.
    delay_end: float | None = None
    is_delayed: bool = False

    def why_missed(self) -> str:
        """Why the test has run without this fault; empty if it has not."""
        if self.obstacle:
            return f"{self.fault!r} never happened: {self.obstacle}"
        if self.job is not None and self.job.has_succeeded and self.fault.dooms(self.job):
            return f"{self.fault!r} had no effect: the job succeeded first"
        if self.was_skipped:
            return f'{self.fault!r} had no effect: clock="auto" jumped over it while the instance had no jobs'
        return ""

    def find_obstacle(self, flux: Instance, jobs: KnownJobs | None, steps: Steps) -> str:
        """Return what the fault still waits for, if anything, and note its job or step. Raises TooLate."""
        fault, earlier_job = self.fault, None
        self.is_delayed = False
        if self.has_lost_job:
            raise TooLate("the instance was restarted without its job")
        if fault.after_job is not None:
            assert jobs is not None
            earlier_job = jobs.first_started(_as_selector(fault.after_job), self.selection)
            if earlier_job is None:
                return f"job {fault.after_job!r} never started"
        if fault.when is not None and not is_true(fault.when(flux), f"{type(fault).__name__}(when=)"):
            return "its condition was never true"
        if not fault.needs_journal:
            return ""
        assert jobs is not None
        if self.job is None or self.job.is_doomed:
            # If another fault has ended the job during the delay, a name selects the next one, as without a delay.
            obstacle = self._select_target(jobs, steps)
        else:
            obstacle = self._keep_target(jobs)
        return obstacle or self._find_delay(flux, self.job or earlier_job)

    def _select_target(self, jobs: KnownJobs, steps: Steps) -> str:
        fault = self.fault
        if self.job is not None:
            self.job = self.step = self.delay_end = None
        if isinstance(fault, OfStep) and fault.step is not None:
            return self._select_step(_as_selector(fault.step), jobs, steps)
        if (wanted := getattr(fault, "job", None)) is not None:
            job = jobs.find(_as_selector(wanted), self.selection)
            if job is None:
                return f"there was no job {wanted!r} to hit"
            if not fault.can_hit(job):
                return "the job never started"
            self.job = job
        return ""

    def _select_step(self, wanted: int | str, jobs: KnownJobs, steps: Steps) -> str:
        fault = self.fault
        if (outer := getattr(fault, "job", None)) is not None:
            if (job := jobs.find(_as_selector(outer), self.selection)) is None:
                return f"there was no job {outer!r} to look into"
            enclosing = [job]
        elif isinstance(wanted, IdOfJob):
            enclosing = [job for job in [jobs.find(fault.jobs[-1])] if job is not None]
        elif isinstance(wanted, str):
            enclosing = jobs.running_instances()
        else:
            enclosing = jobs.instances(self.selection)
        step = steps.find(wanted, enclosing)
        if step is None:
            return f"there was no step {wanted!r} to hit"
        if not fault.can_hit(step.known):
            return "the step never started"
        self.job, self.step = step.known, step.job
        return ""

    def _keep_target(self, jobs: KnownJobs) -> str:
        """Stay with the job from whose start the delay counts, although its name may select another one by now."""
        assert self.job is not None
        # After a restart, there is a new journal.
        job = self.job if self.step is not None else jobs.with_id(self.job.id)
        if job is None:
            raise TooLate(FINISHED)
        self.job = job
        return "" if self.fault.can_hit(job) else "the job never started"

    def _find_delay(self, flux: Instance, job: KnownJob | None) -> str:
        if self.fault.after is None:
            return ""
        if self.delay_end is None:
            assert job is not None
            assert job.t_start is not None
            self.delay_end = job.t_start + seconds_of(self.fault.after)
        self.is_delayed = self.delay_end > time_of(flux) + ROUNDING
        return _NOT_DUE if self.is_delayed else ""
