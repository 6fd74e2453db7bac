"""The processes that belong to a ``follow(processes=True)`` block, but have not joined the clock.

Their timers are real, so they would miss their timeouts if time jumped. A timeout that we can see holds the clock.
We cannot see a pending alarm, nor whether Python is going to read the time, so there we can only warn.
"""

from __future__ import annotations

import warnings
from collections.abc import Collection

from pytest_flux.clock import thresholds
from pytest_flux.clock.holds import WAITING, WORKING, Hold
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.clock.inspection.descriptions import find_real_timer, is_own_program
from pytest_flux.clock.inspection.orphans import environment_marks
from pytest_flux.clock.inspection.thread_states import RUNNING, TIMED, UNKNOWN, state_of
from pytest_flux.system import process_table
from pytest_flux.system.process_table import ancestors_of
from pytest_flux.system.unpatched import os


class Outsiders:
    """Watches the programs that the broker sees, and those whose environment invites them to ``directory``."""

    def __init__(self, directory: str) -> None:
        self._mark, self._clock = environment_marks(directory)
        # Started in the block, with an invitation.
        self._invited: set[int] = set()
        # Those of them that have the environment of the instance, too.
        self._of_instance: set[int] = set()
        self._latest: list[bytes] = []
        self._attempts = dict.fromkeys(process_table.process_ids(), thresholds.ENVIRONMENT_LOOKS)
        # The daemons of earlier blocks, which the broker does not see.
        self._of_earlier_blocks = set(process_table.with_environment([self._mark])) - ancestors_of(os.getpid())
        self._resting: list[int] = []
        self._reported: set[str] = set()

    def detached(self) -> list[int]:
        """Programs that were started in the block, but are not descendants of the test: daemons, for example.

        A daemon has left the test's tree long before its interpreter joins, and time must not jump in between.
        """
        self._examine_new_processes()
        return [pid for pid in sorted(self._invited) if self._is_detached(pid)]

    def find_holds(self, members: Collection[int], inferred: Collection[int]) -> list[Hold]:
        """Find the programs with a real timeout, such as a shell in ``read -t``.

        The broker has ``inferred`` that these processes are idle, for example because a child waits on the clock.
        """
        self._resting = sorted(pid for pid in inferred if pid not in members and not is_own_program(pid))
        holds = []
        for pid in sorted(self._of_earlier_blocks.union(self._resting)):
            states = {self._state_of(pid, thread) for thread in process_table.threads_of(pid)}
            if not states.isdisjoint((RUNNING, TIMED)) and not is_own_program(pid):
                holds.append(Hold(WORKING if RUNNING in states else WAITING, pid, root=pid))
        return holds

    def warn_of_real_clocks(self) -> None:
        """Called before time jumps. Warn once about each program that may get a wrong result from that."""
        for pid in self._resting:
            hold = find_real_timer(pid, os.getpid())
            if hold and (name := process_table.name_of(pid)) not in self._reported:
                self._reported.add(name)
                warnings.warn(f"the clock jumps while {hold}", stacklevel=1)

    def _state_of(self, pid: int, thread: int) -> str:
        # An idle process that runs again has probably been woken by a short timeout.
        if real_sleep.has_timeout(pid, thread, if_running=None if pid in self._of_earlier_blocks else True):
            return TIMED
        return state_of(pid, thread) if pid in self._of_earlier_blocks else UNKNOWN

    def _examine_new_processes(self) -> None:
        # The last field is the id of the latest process.
        latest = process_table.read_file(".", "loadavg").split()[-1:]
        if not latest or latest != self._latest:
            self._attempts = {pid: self._attempts.get(pid, 0) for pid in process_table.process_ids()}
            for known in (self._invited, self._of_instance, self._of_earlier_blocks):
                known.intersection_update(self._attempts)
        self._latest = latest
        for pid in [pid for pid, attempts in self._attempts.items() if attempts < thresholds.ENVIRONMENT_LOOKS]:
            environment = process_table.environment_of(pid)
            self._attempts[pid] += 1
            if self._mark in environment:
                self._invited.add(pid)
                if self._clock in environment:
                    self._of_instance.add(pid)
                self._attempts[pid] = thresholds.ENVIRONMENT_LOOKS

    def _is_detached(self, pid: int) -> bool:
        parent = process_table.parent_of(pid)
        if parent in self._invited or not parent:
            return False
        if pid in self._of_instance and parent != os.getpid():
            # The instance adopts the orphans of its programs, so they descend from the test but from no job shell.
            return True
        return os.getpid() not in ancestors_of(pid)
