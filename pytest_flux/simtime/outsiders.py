"""The processes that belong to a ``follow(processes=True)`` block, but have not joined the clock.

We find them by their environment. Their timers are real, so they would miss their timeouts if time jumped. A timeout
that we can see holds the clock. Linux does not show a pending alarm, so there we can only warn.
"""

from __future__ import annotations

import warnings
from collections.abc import Collection

from pytest_flux.simtime.pace import name_process
from pytest_flux.system import activity, clock_socket, following, process_table, real_sleep
from pytest_flux.system.activity import WAITING, WORKING, Activity
from pytest_flux.system.unpatched import os

_ATTEMPTS = 5
"""The environment of a process cannot be read while it executes a program, so we try again at later looks."""

_OF_JOBS = (b"FLUX_JOB_ID=", b"FLUX_ENCLOSING_ID=")


class Outsiders:
    """Watches the programs that were invited to ``directory``, and those of jobs that began before the block."""

    def __init__(self, directory: str) -> None:
        self._mark = os.fsencode(f"{following.VARIABLE}={directory}\0")
        self._clock = os.fsencode(f"{clock_socket.VARIABLE}={os.path.splitext(directory)[0]}\0")
        # Started in the block, with an invitation.
        self._invited: set[int] = set()
        # Those of them that have the environment of the instance, too.
        self._of_instance: set[int] = set()
        # Survivors of earlier blocks, and the programs of jobs that were started outside a block.
        self._uninvited: set[int] = set()
        self._latest: list[bytes] = []
        self._reported: set[str] = set()
        self._attempts = dict.fromkeys(process_table.process_ids(), _ATTEMPTS)
        for pid in self._attempts.keys() - _find_lineage():
            environment = process_table.environment_of(pid)
            if self._mark in environment or self._is_of_job(environment):
                self._uninvited.add(pid)

    def detached(self) -> list[int]:
        """Programs that were started in the block, but are no descendants of the test: daemons, for example.

        A daemon has left the test's tree long before its interpreter joins, and time must not jump in between.
        """
        self._examine_new_processes()
        return [pid for pid in sorted(self._invited) if self._is_detached(pid)]

    def classify(self, members: Collection[int]) -> Activity:
        """Find a program with a real timeout, such as a shell in ``read -t``.

        The broker takes it for resting if one of its descendants waits on the clock, and does not see old daemons.
        """
        for pid in sorted((self._invited | self._uninvited).difference(members)):
            threads = process_table.threads_of(pid)
            states = {self._state_of(pid, thread) for thread in threads}
            if not states.isdisjoint((activity.RUNNING, activity.TIMED)) and not _is_own_program(pid):
                return Activity(WORKING if activity.RUNNING in states else WAITING, pid)
        return Activity()

    def warn_of_alarms(self, members: Collection[int]) -> None:
        """Called before time jumps. Warn once about each program that may have an alarm pending."""
        for pid in sorted((self._invited | self._uninvited).difference(members)):
            if not real_sleep.expects_alarm(pid) or _is_own_program(pid):
                continue
            name = process_table.name_of(pid)
            # A test that runs /usr/bin/timeout itself wants a guard against hangs.
            is_guard = name == "timeout" and process_table.parent_of(pid) == os.getpid()
            if name not in self._reported and not is_guard:
                self._reported.add(name)
                warnings.warn(
                    f"the clock jumps while {name_process(pid)} has a handler for SIGALRM; its alarms are in real "
                    "time, so it may miss a timeout; use the `timeout` command on PATH instead",
                    stacklevel=1,
                )

    def _state_of(self, pid: int, thread: int) -> str:
        if real_sleep.has_timeout(pid, thread):
            return activity.TIMED
        found = activity.read_thread(pid, thread) if pid in self._uninvited else None
        return activity.UNKNOWN if found is None else found[0]

    def _is_of_job(self, environment: bytes) -> bool:
        return self._clock in environment and any(name in environment for name in _OF_JOBS)

    def _examine_new_processes(self) -> None:
        # The last field is the id of the latest process.
        latest = process_table.read_file(".", "loadavg").split()[-1:]
        if not latest or latest != self._latest:
            self._attempts = {pid: self._attempts.get(pid, 0) for pid in process_table.process_ids()}
            for known in (self._invited, self._of_instance, self._uninvited):
                known.intersection_update(self._attempts)
        self._latest = latest
        for pid in [pid for pid, attempts in self._attempts.items() if attempts < _ATTEMPTS]:
            environment = process_table.environment_of(pid)
            self._attempts[pid] += 1
            if self._mark in environment:
                self._invited.add(pid)
                self._uninvited.discard(pid)
                if self._clock in environment:
                    self._of_instance.add(pid)
                self._attempts[pid] = _ATTEMPTS
            elif self._is_of_job(environment):
                self._uninvited.add(pid)

    def _is_detached(self, pid: int) -> bool:
        parent = process_table.parent_of(pid)
        if parent in self._invited or not parent:
            return False
        if pid in self._of_instance and parent != os.getpid():
            # The instance adopts the orphans of its programs, so they descend from the test but from no job shell.
            return True
        while parent > 1 and parent != os.getpid():
            parent = process_table.parent_of(parent)
        return parent <= 1


def _find_lineage() -> set[int]:
    """This process and its ancestors."""
    lineage, pid = set(), os.getpid()
    while pid and pid not in lineage:
        lineage.add(pid)
        pid = process_table.parent_of(pid)
    return lineage


def _is_own_program(pid: int) -> bool:
    """Whether a process is a command, a broker or a stand-in of ours. Their real timers only guard against hangs."""
    option, _, rest = process_table.read_file(pid, "cmdline").partition(b"\0")[2].partition(b"\0")
    name = process_table.name_of(pid)
    if name in ("flux", "flux-start", "flux-shell") or name.startswith("flux-broker"):
        return True
    return option == b"-IS" or (option in (b"-c", b"-I", b"-m") and b"pytest_flux." in rest)
