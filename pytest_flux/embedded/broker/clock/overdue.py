"""Decide whether a sleep whose length has passed in real time ends without the clock.

That is right only if virtual time is not going to move: nobody moves it, or it waits for the sleeping process itself.
In any other case, the speed of the machine would decide the run time of a job.

Outside ``follow()``, a test moves time with one request after another. The clock therefore counts as driven between
the steps of a call, and for a moment after a call that has moved time. That applies only to the sleeps and jobs that
existed then: the test may be waiting for a newer one. Nor does it apply to a ``timeout`` around real work, or to a
``sleep`` beside it in one script. Such work takes no virtual time, so a command that is too slow would succeed.
"""

from __future__ import annotations

import math
import os
from typing import TYPE_CHECKING

from pytest_flux.clock import thresholds
from pytest_flux.clock.holds import CHANGED
from pytest_flux.clock.inspection.real_sleep import has_timeout
from pytest_flux.clock.inspection.thread_states import NETWORK, POLLING, TIMED, state_of
from pytest_flux.embedded.broker.clock.outliving import job_path_of
from pytest_flux.environment.child_environment import is_in_any_installation
from pytest_flux.environment.clock_socket import SLEEP_DIRECTORY
from pytest_flux.environment.stand_ins.stand_in import LINK_SUFFIX
from pytest_flux.protocol.fluid import f58plain
from pytest_flux.system.process_table import (
    ancestors_of,
    command_of,
    descendants,
    group_of,
    has_exited,
    is_runnable,
    name_of,
    parent_of,
    read_status,
)

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.clock.root import RootTimekeeper
    from pytest_flux.embedded.broker.clock.sleepers import Sleepers
    from pytest_flux.embedded.broker.clock.table import HoldTable
    from pytest_flux.embedded.broker.clock.timekeeper import Workload
    from pytest_flux.embedded.broker.clock.turns import Turn
    from pytest_flux.reactor.reactor import Reactor

_LEAST_TICKS = 3
"""Rounding alone can add one clock tick each to the user time and the system time of a process."""


class OverdueSleeps:
    """The last step of the clock, and the jobs that block the next one."""

    def __init__(
        self, keeper: RootTimekeeper, reactor: Reactor, workload: Workload, sleepers: Sleepers, table: HoldTable
    ) -> None:
        self._keeper = keeper
        self._reactor = reactor
        self._workload = workload
        self._sleepers = sleepers
        self._table = table
        # The real times up to which we expect another step, and another call.
        self._next_step = self._next_call = -math.inf
        # The virtual time at the end of the last call.
        self._returned_at = keeper.clock.monotonic()
        # The count of sleeps and the newest job at the last request.
        self._sleeps = self._newest_job = 0
        # For an overdue sleep and one of its ancestors, the ancestor's CPU time when we first found it busy.
        self._ticks: dict[tuple[int, int], int] = {}

    def note_step(self) -> None:
        """Record a step of ``run_until()`` or ``wait_all()``."""
        self._next_step = self._reactor.monotonic() + thresholds.BETWEEN_STEPS
        self._note_existing()

    def note_last_step(self) -> None:
        """Record that such a call has ended."""
        self._next_step = -math.inf
        self.note_return()
        # A test that repeats the call may leave no gap for the periodic check.
        self._sleepers.check_overdue()

    def note_return(self) -> None:
        """Record the end of any call. So that polls cannot stall a sleep, it counts for at most the time moved."""
        before, self._returned_at = self._returned_at, self._keeper.clock.monotonic()
        if self._returned_at > before:
            self._next_call = self._reactor.monotonic() + min(self._returned_at - before, thresholds.BETWEEN_CALLS)
            self._note_existing()

    def _note_existing(self) -> None:
        self._sleeps, self._newest_job = self._sleepers.count, self._workload.newest_job()

    def must_end(self, turn: Turn, number: int, *, is_driven: bool, is_in_step: bool) -> bool:
        """Whether the sleep ``number`` ends now. ``is_driven`` says that something other than steps moves time."""
        jobs = turn.job.lstrip("/").split("/")
        if turn.is_reaction:
            # Like the run that it interrupts, a reaction waits for the clock, unless that waits for the job's death.
            return not self._keeper.killed_jobs().isdisjoint(jobs)
        if not is_driven:
            is_stepped = is_in_step or self._is_between_steps(jobs[0], number)
            if not is_stepped or self._watches_real_work(turn):
                return True
        awaited = self._keeper.killed_jobs() | self._keeper.changing_jobs()
        return not awaited.isdisjoint(jobs) or self.is_clock_blocked()

    def _watches_real_work(self, turn: Turn) -> bool:
        """Whether a process that the sleep may limit computes, or waits for something other than the clock."""
        programs = list(filter(_is_real_program, self._watched_by(turn)))
        # The last look may be old, because it is not repeated while any job computes.
        if any(map(_waits_in_real_time, programs)):
            return True
        holding = {hold.pid for hold in self._table.watch.holds if hold.kind != CHANGED}
        busy = [pid for pid in programs if pid in holding or is_runnable(pid)]
        # The script has just worked to start the sleep, and may still look busy.
        return any(pid not in ancestors_of(turn.pid) or self._keeps_computing(pid, turn) for pid in busy)

    def _watched_by(self, turn: Turn) -> list[int]:
        """The processes whose time a ``timeout`` limits, or a sleep may limit, as in ``(sleep 1; kill $pid) &``."""
        if turn.is_limit:
            return descendants(turn.pid)
        # Each task leads a process group, as the broker of a batch script does. After `set -m`, so does each command.
        leader, job = group_of(turn.pid), job_path_of(turn.pid)
        if not (turn.job and leader):
            return []
        if job and has_exited(leader):
            # Nothing leads from the sleep to its script any more, so take the whole job.
            roots = [*self._workload.roots(), *(pid for each in self._keeper.child_reports for pid in each.roots)]
            return [pid for root in roots for pid in descendants(root) if pid != turn.pid and job_path_of(pid) == job]
        while job and job_path_of(parent := parent_of(leader)) == job:
            leader = parent
        return [pid for pid in (leader, *descendants(leader)) if pid != turn.pid]

    def _keeps_computing(self, pid: int, turn: Turn) -> bool:
        """Whether a process has used the CPU since the sleep of ``turn`` became overdue."""
        self._ticks = {key: ticks for key, ticks in self._ticks.items() if not has_exited(key[0])}
        # These fields are utime and stime.
        ticks = sum(map(int, read_status(pid)[11:13]))
        return ticks - self._ticks.setdefault((turn.pid, pid), ticks) >= _LEAST_TICKS

    def _is_between_steps(self, job: str, number: int) -> bool:
        if self._reactor.monotonic() >= max(self._next_step, self._next_call):
            return False
        # Job ids grow, and the digits of F58 are in the order of ASCII.
        newest = f58plain(self._newest_job)
        is_of_earlier_job = bool(job) and (len(job), job) <= (len(newest), newest)
        return number <= self._sleeps or is_of_earlier_job

    def is_clock_blocked(self) -> bool:
        """Whether a job takes so long to exit or start that it may be waiting for a sleep outside it."""
        if self._keeper.has_slow_kill():
            return True
        if killed := self._keeper.killed_jobs():
            return self._table.has_lapsed("blocked", killed, thresholds.SLEEP_BESIDE_KILL)
        if self._workload.unsettled():
            return self._table.has_lapsed("blocked", [self._workload.job_events()], thresholds.SLEEP_BESIDE_START)
        return False


def _waits_in_real_time(pid: int) -> bool:
    """Whether a process sleeps, or waits for the network or a timeout. Our own clients do none of these."""
    state = state_of(pid, pid)
    return state in (TIMED, NETWORK) or (state == POLLING and bool(has_timeout(pid, pid)))


def _is_real_program(pid: int) -> bool:
    """Whether a process is neither a stand-in nor a command such as our ``sleep``, whose start-up takes no time."""
    if name_of(pid).startswith(("flux-broker", "flux-shell")):
        # A nested instance works whenever the clock moves.
        return False
    command = os.fsdecode(command_of(pid))
    script = next((word for word in command.split("\0")[1:] if not word.startswith("-")), "")
    # Python gets a stand-in's code as a file or with -c: see instance/programs/executable.py.
    is_stand_in = os.path.islink(script + LINK_SUFFIX) or "\nfrom stand_in import " in script
    return bool(command) and not is_stand_in and not is_in_any_installation(os.path.dirname(script), SLEEP_DIRECTORY)
