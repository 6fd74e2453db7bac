"""``flux_instance.faults``: plan faults and conditions for an instance.

A planned fault either happens or is reported as a finding, and an error in the background thread is raised in the
test. ``plan.py`` decides what is due, ``watcher.py`` when to look, and ``owners.py`` what ends with a test.
"""

from __future__ import annotations

import threading
import traceback
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from types import CodeType
from typing import NamedTuple

from pytest_flux import findings
from pytest_flux.client import waiting
from pytest_flux.client.control_connection import connect
from pytest_flux.client.own_requests import own_requests
from pytest_flux.clock.driving.patches import interrupt
from pytest_flux.instance.fault_injection import saved_effects
from pytest_flux.instance.fault_injection.base import Fault, ImpossibleFault
from pytest_flux.instance.fault_injection.entry import Entry
from pytest_flux.instance.fault_injection.journal import Journal
from pytest_flux.instance.fault_injection.owners import Owners
from pytest_flux.instance.fault_injection.plan import Broken, History, Invariant, Plan
from pytest_flux.instance.fault_injection.target import Condition, Instance, has_clock, time_of
from pytest_flux.instance.fault_injection.watcher import Watcher
from pytest_flux.instance.job_selector import IdOfJob
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import time

__all__ = ["Broken", "Faults", "History", "tell"]

_SETTLE_TIMEOUT = 5.0
"""Seconds that a check waits for the effects of earlier requests. A job may take much longer to die."""
_EFFECT_TIMEOUT = 10.0
"""Seconds that ``add()`` waits for Flux to show a fault. A real broker notices a loss at its next heartbeat."""
_CLOCK_TIMEOUT = 0.5
"""Seconds that a stop waits for the time of the instance. ``kill()`` must not wait for a broker that hangs."""


def tell(history: History) -> str:
    """Format a history, with one line for each entry."""
    return "\n".join(f"{when:%Y-%m-%d %H:%M:%S} {what}" for when, what in history)


def _report_missed_entries(entries: list[Entry]) -> None:
    for entry in entries:
        was_reported, entry.is_reported = entry.is_reported, True
        if entry.is_expected and not was_reported and (text := entry.why_missed()):
            _report_missed(text)


def _report_missed(text: str) -> None:
    if not findings.report(findings.Finding("missed-fault", text)):
        warnings.warn(text, stacklevel=1)


class _Pause(NamedTuple):
    """The virtual time at which the instance was stopped, if it is known, and whether we were following its jobs."""

    time: float | None
    follows_jobs: bool


class Faults:
    """Causes faults in an instance: ``flux_instance.faults.add(drain(rank=2, at="3m"))``.

    Times count from the first use of ``flux_instance.faults``; without a virtual clock they are real times. For
    faults that are added after a restart, they count from the first call of ``add()`` or ``always()`` since then.
    ``history`` lists what has happened: the time, and the fault with "begins" or "ends".
    """

    __module__ = "pytest_flux.faults"

    def __init__(self, flux: Instance) -> None:
        self._flux = flux
        self._plan = Plan(flux)
        self._plan.note_use()
        self.history = self._plan.history
        self._owners = Owners(self)
        self._lock = threading.RLock()
        self._watcher: Watcher | None = None
        self._error: BaseException | None = None
        self._has_clock = has_clock(flux)
        self._pause: _Pause | None = None
        self._is_retired = False
        self._ends_with_run = False
        self._successor: Faults | None = None

    def __repr__(self) -> str:
        return f"<Faults of {self._flux!r}>"

    def add(self, *faults: Fault, optional: bool = False) -> None:
        """Plan faults. A fault that has nothing to wait for happens before this method returns.

        Flux then shows a lost node as offline, and a job's exception, unless a broker is suspended or that takes more
        than 10 seconds. A job that is being terminated may still be running.

        If one of the faults is impossible in this instance, none is planned. A fault that never happens gives the
        finding ``missed-fault``, unless it is ``optional`` or the test skips itself.
        """
        self._follow_restart()._add(faults, optional=optional)

    def _follow_restart(self) -> Faults:
        """The injector for new plans. A stop retires that of ``pytest_flux.start()``, but users may have saved it."""
        if not self._is_retired or not self._flux.is_running or self._flux.lifecycle.is_of_fixture:
            return self
        successor: Faults = self._flux.faults
        self._successor, self.history = successor, successor.history
        return successor

    def _add(self, faults: Sequence[Fault], *, optional: bool = False, counts_from_now: bool = False) -> None:
        for fault in faults:
            if not isinstance(fault, Fault):
                raise TypeError(f"faults.add(): expected a fault such as drain(rank=2, at='3m'), got {fault!r}")
        with self._editing_plan():
            for fault in faults:
                self._check_possible(fault)
            self._plan.catch_up()
            self._plan.note_use()
            now = time_of(self._flux)
            entries = [
                self._plan.add(fault, now, is_expected=not optional, counts_from_now=counts_from_now)
                for fault in faults
            ]
            # Wait only now, so that the faults of one call happen together.
            self._wait_until_visible([entry.bound for entry in entries if not entry.obstacle])

    def _wait_until_visible(self, faults: Sequence[Fault]) -> None:
        """Wait until Flux shows the effects of faults that have just begun, unless a broker keeps it from that."""
        if not faults:
            return
        ends = self._flux.lifecycle.run.ends
        if self._plan.is_over or 0 in ends.killed or ends.suspended:
            return
        deadline = time.monotonic() + _EFFECT_TIMEOUT
        for fault in faults:
            # The instance may lack the service, or be exiting. The fault has happened nevertheless.
            with own_requests(), suppress(OSError):
                fault.wait_until_visible(self._flux, deadline)

    def end(self) -> None:
        """End all lasting faults now: undrain nodes, start queues, and so on."""
        if self._successor is not None:
            self._successor.end()
        with waiting.real_time, self._lock:
            self._plan.end_all()

    def always(self, *conditions: Condition) -> None:
        """Check conditions after each event in the instance, and at the end of the test.

        A condition is a function that takes the instance. The test fails if it returns a false value or raises an
        exception. A change in the code under test alone does not trigger a check. Events at the same instant may
        share one check, and ``FluxInstance.kill()`` makes the last one before it kills the instance.
        """
        if (current := self._follow_restart()) is not self:
            current.always(*conditions)
            return
        for condition in conditions:
            if not callable(condition):
                raise TypeError(f"faults.always(): expected a function that takes the instance, got {condition!r}")
        self._add_invariants(*map(Invariant, conditions))

    def _add_invariants(self, *invariants: Invariant) -> None:
        with self._editing_plan():
            self._follow_jobs_if_any()
            self._plan.note_use()
            self._plan.conditions += invariants

    @property
    def missed(self) -> list[str]:
        """One sentence for each planned fault that has not happened so far, with the reason."""
        if self._successor is not None:
            return self._successor.missed
        with waiting.real_time, self._lock:
            return [text for entry in self._plan.entries if entry.is_expected and (text := entry.why_missed())]

    def check(self, *, caught_in: CodeType | tuple[CodeType, ...] | None = None) -> None:
        """Check the conditions now, and raise the first error of a condition or fault, if there was one.

        Internal: an error that has already reached the code in ``caught_in`` is not raised again.
        """
        if self._successor is not None:
            self._successor.check(caught_in=caught_in)
        self._raise_pending_error(caught_in)
        if not self._plan.conditions or not self._is_reachable():
            # The watcher removes a condition that it finds broken before it records the error.
            self._raise_pending_error(caught_in)
            if self._flux.is_running:
                self._plan.report_unchecked("rank 0 does not respond")
            return
        waiting.before_request("")
        with waiting.real_time:
            self._wait_for_effects()
            with self._lock:
                self._raise_pending_error(caught_in)
                self._plan.check_conditions()

    def _check_quietly(self) -> None:
        """Internal: check the conditions, if there are any, and keep an error for the next :meth:`check`."""
        if not self._plan.conditions:
            return
        # A request to a broker that another program has suspended would delay the caller until the timeout.
        if self._flux.is_suspended:
            self._plan.report_unchecked("rank 0 does not respond")
            return
        try:
            self.check()
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 - such as that of pytest.fail()
            self._error = error

    def _raise_pending_error(self, caught_in: CodeType | tuple[CodeType, ...] | None) -> None:
        codes = caught_in if isinstance(caught_in, tuple) else (caught_in,)
        with waiting.real_time, self._lock:
            error, self._error = self._error, None
        if error is not None and all(
            frame.f_code is not code for frame, _ in traceback.walk_tb(error.__traceback__) for code in codes
        ):
            raise error

    def _wait_for_effects(self) -> None:
        """Let the instance finish what the last statement of the test has started, without moving its clock."""
        # The instance may exit meanwhile.
        with suppress(OSError):
            if self._has_clock:
                self._flux.rpc("clock.next", {}, rank=0, timeout=_SETTLE_TIMEOUT)
            elif self._plan.journal is not None:
                with self._lock:
                    self._plan.journal.wait_for_job_list(_SETTLE_TIMEOUT)

    def _pause_plan(self) -> None:
        """Internal: cause no faults while the instance is stopped."""
        self._stop_watcher()
        self._before_stop(saved_effects.undo_before_stop if self._ends_with_run else saved_effects.save_for_restart)
        if self._pause is None:
            self._pause = _Pause(self._virtual_time(), follows_jobs=self._plan.journal is not None)
        self._close_journal()

    def _end_with_run(self) -> None:
        """Internal: let the next stop undo the faults, although the instance could be restarted."""
        self._ends_with_run = True

    def _before_stop(self, action: Callable[[Instance, Sequence[Fault]], None]) -> None:
        if lasting := self._plan.lasting_faults():
            self._flux.lifecycle.before_saving.append(partial(action, self._flux, lasting))

    def _resume_plan(self, highest_jobid: float | None) -> None:
        """Internal: continue with new brokers, which have the jobs up to ``highest_jobid``, or else the same ones."""
        pause, self._pause = self._pause, None
        self._ends_with_run = False
        if pause is None:
            return
        with self._editing_plan():
            if pause.follows_jobs:
                self._follow_jobs_if_any()
            if highest_jobid is not None:
                # A virtual clock may start at any time, but the delays of faults continue where they were.
                time_lost = 0.0 if pause.time is None else time_of(self._flux) - pause.time
                self._plan.continue_after_restart(highest_jobid, time_lost)

    def _virtual_time(self) -> float | None:
        if self._has_clock and self._flux.is_running and 0 not in self._flux.lifecycle.run.ends.suspended:
            with waiting.real_time, suppress(OSError):
                return float(self._flux.rpc("clock.now", rank=0, timeout=_CLOCK_TIMEOUT)["now"])
        return None

    def _stop_watcher(self) -> None:
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            watcher.close()

    def _close_journal(self) -> None:
        if (journal := self._plan.journal) is not None:
            with waiting.real_time, suppress(OSError):
                journal.read()
            with waiting.real_time:
                self._plan.forget_steps()
            self._plan.note_jobs()
            self._plan.journal = None
            journal.close()

    def _retire(self) -> None:
        """Internal: :meth:`close` for good, so that nothing acts on a later run of the instance."""
        self.close()
        self._before_stop(saved_effects.undo_before_stop)
        self._plan.abandon()
        self._is_retired = True

    def _undo(self, spared: set[object], *, releases_jobs: bool) -> None:
        """Internal: end the faults that are not ``spared``. If none is, start a new plan for the next test."""
        plan = self._plan
        if not spared:
            self.close()
        with waiting.real_time, self._lock:
            _report_missed_entries([entry for entry in plan.entries if entry not in spared])
            for fault, error in plan.undo(spared, releases_jobs=releases_jobs):
                fact = f"{fault!r} may still be in effect in the instance at {self._flux.uri}: {error}"
                findings.report(findings.Finding("fault-not-undone", fact, "undo it by hand", is_urgent=True))
        if not spared:
            self._plan, self._pause = Plan(self._flux), None
            self.history = self._plan.history
        elif self._watcher is not None:
            self._watcher.update()

    def _check_again(self) -> None:
        """Internal: put back the last broken condition."""
        invariant, self._plan.last_broken = self._plan.last_broken, None
        if invariant is not None and self._is_reachable():
            self._follow_restart()._add_invariants(invariant)

    def close(self) -> None:
        """Internal: cause no more faults, and report those that never happened."""
        if self._successor is not None:
            self._successor.close()
        self._stop_watcher()
        self._close_journal()
        _report_missed_entries(self._plan.entries)
        self._report_pending_error()

    def _report_pending_error(self) -> bool:
        """Internal: report the error that :meth:`check` has had no chance to raise. Return whether there was one."""
        error, self._error = self._error, None
        if error is not None:
            _report_missed(f"a fault or condition raised {error!r}")
        return error is not None

    @contextmanager
    def _editing_plan(self) -> Iterator[None]:
        """Change the plan at the present time of the test, and tell the watcher afterwards."""
        if self._is_retired and self._flux.is_running:
            raise RuntimeError("these faults have ended with an earlier run; use flux_instance.faults again")
        waiting.before_request("")
        try:
            with waiting.real_time, self._lock:
                yield
        finally:
            plan = self._plan
            has_work = not plan.is_over and (plan.due or plan.wants_events or plan.journal)
            if self._watcher is None and has_work and self._flux.is_running:
                self._watcher = Watcher(self._flux, plan, self._lock, self._record_error, has_clock=self._has_clock)
            if self._watcher is not None:
                self._watcher.update()

    def _check_possible(self, fault: Fault) -> None:
        for selected in fault.jobs:
            if isinstance(selected, IdOfJob) and self._flux.job(int(selected)) != selected.job:
                raise ValueError(f"{fault!r}: {selected.job!r} is a job of another instance")
        try:
            fault.validate(self._flux)
            if fault.needs_journal:
                journal = self._follow_jobs()
                for job in fault.jobs:
                    journal.validate(job)
        except ValueError as error:
            raise ImpossibleFault(f"{fault!r}: {error}") from None
        if fault.when is not None:
            self._follow_jobs_if_any()

    def _follow_jobs(self) -> Journal:
        if self._plan.journal is None:
            client = connect(self._flux.uri, self._flux.settings.timeout)
            try:
                # In an instance that earlier tests have used, the plugin has purged their jobs.
                lifecycle = self._flux.lifecycle
                self._plan.journal = Journal(client, lifecycle.selection, count_purged=not lifecycle.run.is_reused)
            except BaseException:
                client.close()
                raise
        return self._plan.journal

    def _follow_jobs_if_any(self) -> None:
        # Some personalities have no job manager.
        with suppress(FluxError):
            self._follow_jobs()

    def _is_reachable(self) -> bool:
        """Whether rank 0 still responds. The test may have killed or suspended it."""
        if not self._flux.is_running or 0 in self._flux.lifecycle.run.ends.suspended:
            return False
        try:
            with waiting.real_time:
                self._flux.rpc("attr.get", {"name": "rank"})
        except OSError:
            return False
        return True

    def _record_error(self, error: BaseException) -> None:
        if self._error is None:
            self._error = error
            interrupt(error)
