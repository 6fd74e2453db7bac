"""The faults and conditions of one instance: which are waiting, which are in effect, and what has happened."""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux import findings
from pytest_flux.clock.clock import seconds_of
from pytest_flux.clock.conditions import is_true
from pytest_flux.clock.driving.patches import is_followed
from pytest_flux.findings.error_chain import chain_of
from pytest_flux.findings.exceptions import describe
from pytest_flux.instance.fault_injection.base import Fault, Lasting, OfJob, OfStep, TooLate
from pytest_flux.instance.fault_injection.entry import ROUNDING, Entry
from pytest_flux.instance.fault_injection.started_programs import count_started_programs
from pytest_flux.instance.fault_injection.steps import Steps
from pytest_flux.instance.fault_injection.target import (
    Condition,
    Instance,
    has_clock,
    has_exited,
    is_due_to_exit,
    may_be_of_flux,
    time_of,
)
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.acting_for import acting_for

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.journal import Journal

History = list[tuple[datetime, str]]
"""What has happened: times, each with a fault and "begins" or "ends"."""

_EXPIRED = "the instance had expired"


class Broken(AssertionError, PytestFluxError):
    """A condition of :meth:`Faults.always` was false. The message names the condition and the time."""

    __module__ = "pytest_flux.faults"


@dataclass(eq=False)
class Invariant:
    """One use of a condition. Several fixtures and tests may add the same function, and each removes only its own."""

    condition: Condition


def _holds_jobs(entry: Entry) -> bool:
    return isinstance(entry.fault, Lasting) and entry.fault.needs_jobs


class Plan:
    """Not thread-safe: :class:`Faults` has the lock. ``journal`` must be set before a fault names a job."""

    def __init__(self, flux: Instance) -> None:
        self.history: History = []
        self.entries: list[Entry] = []
        self.conditions: list[Invariant] = []
        self.journal: Journal | None = None
        self._steps = Steps(flux)
        self.is_over = False
        self._flux = flux
        # The time from which ``at=`` counts; None until the test uses the faults, and again after a restart.
        self._start: float | None = None
        self.last_broken: Invariant | None = None
        # A heap of timed actions, each bound to its entry. The counter keeps those of the same time in order.
        self._timed: list[tuple[float, int, partial[None]]] = []
        self._counter = itertools.count()
        self._waiting: list[Entry] = []
        self._lasting: list[Entry] = []

    @property
    def due(self) -> float | None:
        """The time of the next timed action or the next end of a delay, if there is one."""
        times = [entry.delay_end for entry in self._waiting if entry.is_delayed and entry.delay_end is not None]
        if self._timed:
            times.append(self._timed[0][0])
        return min(times, default=None)

    @property
    def journals(self) -> list[Journal]:
        """The journal of the instance, if we follow it, and those of the nested instances that faults look into."""
        journal = self.journal
        return [*([] if journal is None else [journal]), *self._steps.journals]

    @property
    def wants_events(self) -> bool:
        """Whether an event in the instance may trigger a fault or break a condition."""
        return bool(self._waiting or self.conditions)

    @property
    def unfinished(self) -> int:
        """A count that grows with each condition, and with each fault that has yet to begin or end."""
        return len(self._timed) + len(self._waiting) + len(self._lasting) + len(self.conditions)

    @property
    def affects_clients(self) -> bool:
        """Whether a fault lasts that clients notice without having a job."""
        return not all(map(_holds_jobs, self._lasting))

    def note_use(self) -> float:
        """Return the time of the first use in this run of the brokers, which may be now."""
        if self._start is None:
            self._start = time_of(self._flux)
        return self._start

    def add(self, fault: Fault, now: float, *, is_expected: bool, counts_from_now: bool = False) -> Entry:
        """Plan a fault, and cause it immediately if it is due."""
        entry = Entry(fault, fault, is_expected)
        if fault.needs_journal and (selection := self._flux.lifecycle.selection) is not None:
            entry.selection = selection.frozen()
        self.entries.append(entry)
        start = now if counts_from_now else self.note_use()
        due = now if fault.at is None else start + seconds_of(fault.at)
        if self.is_over:
            entry.obstacle = _EXPIRED
        elif due > now:
            self._schedule_action(due, partial(self._begin_if_possible, entry))
        else:
            try:
                self._begin_if_possible(entry)
            except ValueError:
                # The caller gets this error, so the fault cannot be missed unnoticed.
                entry.is_expected = False
                raise
        return entry

    def act(self, now: float) -> bool:
        """Begin and end all faults that are due. Return whether there were any."""
        before = len(self.history)
        if self.wants_events or (self.due is not None and self.due <= now + ROUNDING):
            self.catch_up()
        for journal in self.journals:
            journal.has_events = journal.has_real_events = False
        while self._timed and self._timed[0][0] <= now + ROUNDING:
            heapq.heappop(self._timed)[2]()
        for entry in list(self._waiting):
            if entry in self._waiting:
                self._begin_if_possible(entry)
        return len(self.history) > before

    def catch_up(self) -> None:
        """Bring our knowledge of the jobs up to date."""
        if not self.is_over:
            for journal in self.journals:
                journal.catch_up()

    def check_conditions(self, *, in_background: bool = False) -> None:
        """Raise Broken if a condition is false. A condition that has failed is not called again.

        One that the exit of rank 0 interrupts has not failed, so it still applies after a restart. A test cannot keep
        the calls ``in_background`` away from that exit, so those get the benefit of more doubts.
        """
        for invariant in list(self.conditions):
            condition, programs = invariant.condition, count_started_programs()
            acting_for.has_failed_program = False
            try:
                if not is_true(condition(self._flux), "faults.always()"):
                    raise Broken(self._describe_broken(condition))
            except BaseException as error:
                if in_background:
                    # Even an exit status of 0 proves nothing: `flux jobs | wc -l` succeeds without rank 0.
                    is_in_doubt = count_started_programs() > programs or any(map(may_be_of_flux, chain_of(error)))
                else:
                    is_in_doubt = acting_for.has_failed_program and isinstance(error, Exception)
                if (is_in_doubt and has_exited(self._flux)) or is_due_to_exit(self._flux, error):
                    # The error may be the user's own, so excusing it must not hide it.
                    reason = f"rank 0 does not respond; a call ended with {describe(error)}"
                    self.report_unchecked(reason, is_guess=in_background)
                    continue
                self.conditions.remove(invariant)
                self.last_broken = invariant
                raise

    def report_unchecked(self, reason: str, *, is_guess: bool = False) -> None:
        """Say that the conditions have missed a check, if there are any."""
        if self.conditions:
            fact = f"the conditions of faults.always() could not be checked once more, because {reason}"
            findings.report(findings.Finding("not-examined", fact, is_guess=is_guess))

    def _describe_broken(self, condition: Condition) -> str:
        text = f"{getattr(condition, '__name__', repr(condition))} is false"
        # The instance may have exited since the call, which must not hide the result.
        with suppress(OSError):
            text += f" at {self._instance_time():%Y-%m-%d %H:%M:%S}"
        return text

    def lasting_faults(self) -> list[Fault]:
        """The faults that are in effect, each bound to its nodes or job."""
        return [entry.bound for entry in self._lasting]

    def end_all(self) -> None:
        """End the faults that are in effect."""
        for entry in list(self._lasting):
            self._end_fault(entry)

    def undo(self, spared: set[object], *, releases_jobs: bool) -> Iterator[tuple[Fault, Exception]]:
        """Remove the faults and conditions that are not ``spared``. Yield each that cannot end, with the error.

        Without ``releases_jobs``, the kinds that keep jobs from starting stay in effect.
        """
        self._start = None
        self.conditions = [each for each in self.conditions if each in spared]
        self.entries = [each for each in self.entries if each in spared]
        self._waiting = [each for each in self._waiting if each in spared]
        self._timed = sorted(each for each in self._timed if each[2].args[0] in self.entries)
        # Repair the instance itself before waiting jobs start.
        for entry in sorted(self._lasting, key=_holds_jobs):
            if entry in spared or (_holds_jobs(entry) and not releases_jobs):
                continue
            try:
                self._end_fault(entry)
            except (OSError, PytestFluxError) as error:
                yield entry.fault, error

    def note_jobs(self) -> None:
        """Before the journal is closed, record the jobs that each fault depends on."""
        for entry in self.entries:
            ids = [self._jobs.id_named_by(wanted) for wanted in entry.fault.jobs]
            if entry.job is not None and entry.step is None:
                ids.append(entry.job.id)
            entry.job_ids = tuple(filter(None, ids))

    def forget_steps(self) -> None:
        """Close the journals of nested instances."""
        steps, self._steps = self._steps, Steps(self._flux)
        steps.close()

    def continue_after_restart(self, highest_jobid: float, time_lost: float) -> None:
        """Adapt the plan to new brokers. They have the jobs up to ``highest_jobid``, and their clock has moved on."""
        self.is_over = False
        self._start = None
        self._timed = [(time + time_lost, number, action) for time, number, action in self._timed]
        for entry in self.entries:
            entry.has_lost_job |= any(jobid > highest_jobid for jobid in entry.job_ids)
            if entry.delay_end is not None:
                entry.delay_end += time_lost
            if entry.obstacle:
                # This prepares rank 0 for some kinds. If the fault has become impossible, its beginning reports that.
                with suppress(ValueError, FluxError):
                    entry.fault.validate(self._flux)
        for entry in list(self._lasting):
            if not self._has_survived(entry):
                self._lasting.remove(entry)
                self._add_to_history(entry, "ends")

    def _has_survived(self, entry: Entry) -> bool:
        assert isinstance(entry.bound, Lasting)
        if entry.has_lost_job and isinstance(entry.fault, OfJob):
            return False
        # The job may have been purged, and new settings may lack the service.
        with suppress(FluxError):
            return entry.bound.has_survived(self._flux)
        return False

    def abandon(self) -> None:
        """Forget all that is still to be done, because the instance has stopped for good."""
        for planned in (self._timed, self._waiting, self._lasting, self.conditions):
            planned.clear()

    def _schedule_action(self, time: float, action: partial[None]) -> None:
        heapq.heappush(self._timed, (time, next(self._counter), action))

    def _begin_if_possible(self, entry: Entry) -> None:
        """Cause a fault, keep it waiting, or drop it because it is too late."""
        try:
            entry.obstacle = entry.find_obstacle(self._flux, self.journal, self._steps)
            if not entry.obstacle:
                self._stop_waiting(entry)
                self._begin_fault(entry)
            elif entry not in self._waiting:
                self._waiting.append(entry)
        except TooLate as reason:
            entry.obstacle = str(reason)
            self._stop_waiting(entry)
        except BaseException:
            self._stop_waiting(entry)
            raise

    def _stop_waiting(self, entry: Entry) -> None:
        with suppress(ValueError):
            self._waiting.remove(entry)

    @property
    def _jobs(self) -> Journal:
        assert self.journal is not None
        return self.journal

    def _choose_target(self, entry: Entry) -> None:
        fault, job_id = entry.fault, None
        if entry.step is not None:
            assert isinstance(fault, OfStep)
            fault = replace(fault, step=entry.step)
        elif entry.job is not None:
            job_id = entry.job.id
        try:
            entry.bound = fault.aim(self._flux, job_id, self._lasting_of_same_kind(entry))
        except ValueError as error:
            entry.obstacle = str(error)
            raise ValueError(f"{entry.fault!r}: {error}") from None
        if entry.job is not None and not isinstance(entry.fault, OfJob):
            entry.place = f" on {entry.bound.describe_target(self._flux)}"

    def _begin_fault(self, entry: Entry) -> None:
        self._choose_target(entry)
        fault, now = entry.bound, time_of(self._flux)
        # Record the fault first, so that a test that it wakes finds it in the history.
        self._add_to_history(entry, "begins")
        if fault.is_last:
            self.is_over = True
            for other in self.entries:
                other.obstacle = other.obstacle and _EXPIRED
            self.abandon()
        try:
            if not fault.is_redundant(self._flux, self._lasting_of_same_kind(entry)):
                fault.begin(self._flux)
        except TooLate:
            self.history.pop()
            raise
        if entry.job is not None and entry.fault.dooms(entry.job):
            entry.job.is_doomed = True
        if isinstance(fault, Lasting):
            self._lasting.append(entry)
            if fault.lasts is not None:
                entry.idle_mark = self._idle_mark() if fault.needs_jobs and entry.is_expected else None
                self._schedule_action(now + seconds_of(fault.lasts), partial(self._end_on_time, entry))

    def _end_on_time(self, entry: Entry) -> None:
        if entry in self._lasting and entry.idle_mark is not None:
            entry.was_skipped = entry.idle_mark == self._idle_mark()
        self._end_fault(entry)

    def _idle_mark(self) -> int | None:
        """The id of the latest job, if the clock jumps by itself and no job is active.

        A periodic timer, such as a cron entry, can then carry the clock past a fault before the test submits a job.
        """
        flux = self._flux
        # Some personalities have no job manager.
        with suppress(FluxError):
            is_auto = not is_followed(flux.uri) and has_clock(flux) and flux.clock.mode == "auto"
            if is_auto and not flux.rpc("job-manager.stats-get", rank=0)["active_jobs"]:
                return int(flux.rpc("job-manager.getinfo", rank=0)["max_jobid"])
        return None

    def _end_fault(self, entry: Entry) -> None:
        if entry in self._lasting:
            self._lasting.remove(entry)
            self._add_to_history(entry, "ends")
            entry.bound.end(self._flux, self._lasting_of_same_kind(entry))

    def _lasting_of_same_kind(self, entry: Entry) -> list[Fault]:
        """The faults of the same kind that last now."""
        return [other.bound for other in self._lasting if type(other.fault) is type(entry.fault)]

    def _add_to_history(self, entry: Entry, what: str) -> None:
        self.history.append((self._instance_time(), f"{entry.fault!r} {what}{entry.place}"))

    def _instance_time(self) -> datetime:
        return datetime.fromtimestamp(time_of(self._flux), UTC)
