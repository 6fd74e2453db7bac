"""The processes that belong to a ``follow(processes=True)`` block, but have not joined the clock.

Their timers are real, so they would miss their timeouts if time jumped. A timeout that we can see holds the clock.
We cannot see a pending alarm, nor whether Python is going to read the time, so there we can only warn.
"""

from __future__ import annotations

import warnings
from collections.abc import Collection

from pytest_flux.simtime import activity, real_sleep
from pytest_flux.simtime.activity import WAITING, WORKING, Activity
from pytest_flux.simtime.orphans import environment_marks
from pytest_flux.simtime.pace import name_process
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os

_ATTEMPTS = 5
"""The environment of a process cannot be read while it executes a program, so we try again at later looks."""

_COMMANDS = {"flux", "flux-start", "flux-broker", "flux-shell"}

_HAS_ALARM = (
    "has a handler for SIGALRM; if it sets an alarm, that is in real time, so it may miss a timeout; "
    "use the `timeout` command on PATH instead, with the environment of the instance"
)
_HAS_NOT_JOINED = (
    "sees the real time, because it has not joined the clock; start it and its job inside this block, "
    "with CPython 3.10 or later, without -S, and with the environment that it inherits"
)


class Outsiders:
    """Watches the programs that the broker sees, and those whose environment invites them to ``directory``."""

    def __init__(self, directory: str) -> None:
        self._mark, self._clock = environment_marks(directory)
        # Started in the block, with an invitation.
        self._invited: set[int] = set()
        # Those of them that have the environment of the instance, too.
        self._of_instance: set[int] = set()
        self._latest: list[bytes] = []
        self._attempts = dict.fromkeys(process_table.process_ids(), _ATTEMPTS)
        # The daemons of earlier blocks, which the broker does not see.
        self._survivors = set(process_table.with_environment([self._mark])) - _find_ancestors()
        self._resting: list[int] = []
        self._reported: set[str] = set()

    def detached(self) -> list[int]:
        """Programs that were started in the block, but are no descendants of the test: daemons, for example.

        A daemon has left the test's tree long before its interpreter joins, and time must not jump in between.
        """
        self._examine_new_processes()
        return [pid for pid in sorted(self._invited) if self._is_detached(pid)]

    def classify(self, members: Collection[int], inferred: Collection[int]) -> Activity:
        """Find a program with a real timeout, such as a shell in ``read -t``.

        The broker has ``inferred`` that these processes are resting, for example because a child waits on the clock.
        """
        self._resting = sorted(set(inferred).difference(members))
        for pid in sorted(self._survivors.union(self._resting)):
            states = {self._state_of(pid, thread) for thread in process_table.threads_of(pid)}
            if not states.isdisjoint((activity.RUNNING, activity.TIMED)) and not _is_own_program(pid):
                return Activity(WORKING if activity.RUNNING in states else WAITING, pid)
        return Activity()

    def warn_of_real_clocks(self) -> None:
        """Called before time jumps. Warn once about each program that may get a wrong result from that."""
        for pid in self._resting:
            problem = _find_real_clock(pid)
            if problem and (name := process_table.name_of(pid)) not in self._reported and not _is_own_program(pid):
                self._reported.add(name)
                warnings.warn(f"the clock jumps while {name_process(pid)} {problem}", stacklevel=1)

    def _state_of(self, pid: int, thread: int) -> str:
        # A resting process that runs again has probably been woken by a short timeout.
        if real_sleep.has_timeout(pid, thread, if_running=None if pid in self._survivors else True):
            return activity.TIMED
        found = activity.read_thread(pid, thread) if pid in self._survivors else None
        return activity.UNKNOWN if found is None else found[0]

    def _examine_new_processes(self) -> None:
        # The last field is the id of the latest process.
        latest = process_table.read_file(".", "loadavg").split()[-1:]
        if not latest or latest != self._latest:
            self._attempts = {pid: self._attempts.get(pid, 0) for pid in process_table.process_ids()}
            for known in (self._invited, self._of_instance, self._survivors):
                known.intersection_update(self._attempts)
        self._latest = latest
        for pid in [pid for pid, attempts in self._attempts.items() if attempts < _ATTEMPTS]:
            environment = process_table.environment_of(pid)
            self._attempts[pid] += 1
            if self._mark in environment:
                self._invited.add(pid)
                if self._clock in environment:
                    self._of_instance.add(pid)
                self._attempts[pid] = _ATTEMPTS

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


def _find_ancestors() -> set[int]:
    ancestors, pid = set(), os.getpid()
    while (pid := process_table.parent_of(pid)) and pid not in ancestors:
        ancestors.add(pid)
    return ancestors


def _find_real_clock(pid: int) -> str:
    """Say why a resting process may notice that time has not really passed; empty if we see no reason."""
    if real_sleep.expects_alarm(pid):
        # A test that runs /usr/bin/timeout itself wants a guard against hangs.
        is_guard = process_table.name_of(pid) == "timeout" and process_table.parent_of(pid) == os.getpid()
        return "" if is_guard else _HAS_ALARM
    # The helpers of multiprocessing may be older than the block, and never look at the time.
    return _HAS_NOT_JOINED if _runs_python(pid) and b"multiprocessing." not in _arguments_of(pid) else ""


def _runs_python(pid: int) -> bool:
    try:
        return os.path.basename(os.readlink(f"/proc/{pid}/exe")).startswith("python")
    except OSError:
        return False


def _arguments_of(pid: int) -> bytes:
    return process_table.read_file(pid, "cmdline").partition(b"\0")[2]


def _is_own_program(pid: int) -> bool:
    """Whether a process is a command, a broker or a stand-in of ours. Their real timers only guard against hangs."""
    option, _, rest = _arguments_of(pid).partition(b"\0")
    if not _COMMANDS.isdisjoint((process_table.name_of(pid), os.path.basename(os.fsdecode(option)))):
        return True
    if option == b"-IS":
        # Without this variable, the timers of commands such as `timeout` are the user's, and real.
        return b"/libexec/clock/" not in rest or b"PYTEST_FLUX_CLOCK=" in process_table.environment_of(pid)
    return option in (b"-c", b"-I", b"-m") and b"pytest_flux." in rest
