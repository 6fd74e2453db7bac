"""Find the holds in trees of processes.

No system call tells whether a process only waits for a Flux instance, so we combine what the instance knows with what
the OS shows (``thread_states.py``). A process holds nothing if it cannot continue by itself. That is true of a client
with an unanswered request (``sleep``, ``flux job wait``), of its ancestors (the shell that started it), and of a
process that is blocked on a pipe, a child or a lock (the ``tee`` of a pipeline).

A look at several processes is not atomic: one may wake another after we have looked at it. So a tree is only free of
holds if two successive looks find the same processes with the same CPU times.

Without /proc we only have CPU times, because psutil reports every process on macOS as running.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from pytest_flux.clock import thresholds
from pytest_flux.clock.holds import CHANGED, UNCONFIRMED, WAITING, WORKING, Hold
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.clock.inspection.job_pipes import awaits_job_input, find_orphans, is_shell, reads_input_from_broker
from pytest_flux.clock.inspection.thread_states import (
    PASSIVE,
    POLLING,
    RUNNING,
    SOCKET,
    TIMED,
    UNKNOWN,
    read_thread,
)
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import time


class _Process(NamedTuple):
    states: set[str]
    cpu: float
    children: list[int]


class ProcessWatch:
    """Looks at trees of processes repeatedly, and compares each look with the previous one."""

    def __init__(self) -> None:
        self.cpu: dict[int, float] = {}
        """The CPU seconds of each process of the last look."""
        self.holds: list[Hold] = []
        self._quiet_since: float | None = None
        self._last: dict[int, _Process] = {}
        # Whether nothing in the last tree had changed. A change can give other processes new children.
        self._was_still = False
        # The processes that have just begun to run.
        self._starting: list[int] = []

    def look(
        self, roots: Iterable[int], clients: Collection[int], ignored: Collection[int], passive: Collection[int] = ()
    ) -> list[Hold]:
        """Find the holds of ``roots`` and their descendants.

        ``clients`` have unanswered requests to the instance. Of the ``ignored`` processes, only the children count.
        The ``passive`` ones hold nothing while they are blocked.
        """
        if self._is_still_starting():
            return [*self.holds, Hold(CHANGED)]
        roots = list(roots)
        tree = self._read_tree(roots, ignored)
        for shell in [pid for pid in roots if pid in tree and not tree[pid].children and pid not in ignored]:
            if orphans := find_orphans(shell):
                # The shell only waits for these to close the job's output.
                tree |= self._read_tree([pid for pid in orphans if pid not in tree], ignored)
                passive = [*passive, shell]
        self._last = {pid: process for pid, process in tree.items() if pid not in ignored}
        kinds, parents = self._find_changes(), {child: pid for pid in tree for child in tree[pid].children}
        working = [pid for pid, kind in kinds.items() if kind == WORKING]
        self._starting = list(set(working).difference(each.pid for each in self.holds if each.kind == WORKING))
        # A waiting process that has run is also CHANGED: it may have sent a request that no broker has read yet.
        waiting = dict.fromkeys(self._find_waiting(parents, clients, {*passive, *working}), WAITING)
        self.holds = []
        for pid, kind in (*kinds.items(), *waiting.items()):
            root = next((each for each in _lineage(pid, parents) if each in roots), pid)
            reason = UNCONFIRMED if kind == CHANGED and self._was_still else ""
            self.holds.append(Hold(kind, pid, 0, self.cpu.get(pid, 0.0), root, reason=reason))
        return self.holds

    def _find_changes(self) -> dict[int, str]:
        """The kind of hold of each process that has run since the previous look. 0 stands for an unknown one."""
        previous, self.cpu = self.cpu, {pid: process.cpu for pid, process in self._last.items()}
        kinds = {
            pid: CHANGED if process.states.isdisjoint((RUNNING, UNKNOWN)) else WORKING
            for pid, process in self._last.items()
            if RUNNING in process.states or previous.get(pid) != process.cpu
        }
        if not kinds and not previous.keys() <= self.cpu.keys():
            kinds[0] = CHANGED
        self._was_still = not kinds
        if kinds or self._quiet_since is None:
            self._quiet_since = time.monotonic()
        if not kinds and any(UNKNOWN in process.states for process in self._last.values()):
            if time.monotonic() - self._quiet_since < thresholds.QUIET:
                return {0: CHANGED}
            # The caller will now wake processes, and we could not tell them from blocked ones before they have run.
            self._quiet_since = None
        return kinds

    def _find_waiting(self, parents: dict[int, int], clients: Collection[int], exempt: set[int]) -> list[int]:
        """The processes that wait for something we cannot see. An ancestor is taken to wait for its descendant."""
        served = {each for pid in (*clients, *exempt) for each in _lineage(pid, parents)}
        # If nothing else here waits on the instance, a job's input may well come from a program that we do not watch.
        sees_input = not self.cpu.keys().isdisjoint(clients)
        waiting = []
        for pid, process in reversed(self._last.items()):
            if pid not in exempt and (TIMED in process.states or not (pid in served or process.states <= {PASSIVE})):
                served.update(_lineage(pid, parents))
                if not is_passive(pid, sees_input=sees_input):
                    waiting.append(pid)
        return waiting

    def is_suspended(self, pid: int) -> bool:
        """Whether a process of the last look was stopped by a signal."""
        last = self._last.get(pid)
        return last is not None and last.states in ({PASSIVE}, {UNKNOWN}) and process_table.is_suspended(pid)

    def note_blocked(self, pid: int, cpu: float) -> None:
        """Record the result of :func:`blocked_cpu`, which counts as the previous look at this process."""
        if self.cpu.get(pid, cpu) != cpu:
            self.cpu[pid], self._was_still, self._quiet_since = cpu, False, None

    def _read_tree(self, roots: Iterable[int], ignored: Collection[int]) -> dict[int, _Process]:
        """Read the live processes among ``roots`` and their descendants, parents before their children.

        A look costs little more than the files that it reads, so those that cannot have changed are not read again.
        """
        children_of = process_table.children_finder()
        read = _read_from_proc if process_table.has_proc() else _read_from_psutil
        tree: dict[int, _Process] = {}
        pending = list(roots)
        for pid in pending:
            if pid in tree:
                continue
            if pid in ignored:
                tree[pid] = _Process(set(), 0.0, children_of(pid))
            elif (last := self._last.get(pid)) is not None and _has_slept(pid, last):
                if not self._was_still:
                    last = _Process(last.states, last.cpu, process_table.children_of_single_thread(pid, children_of))
                tree[pid] = last
            elif (found := read(pid)) is not None:
                tree[pid] = _Process(*found, children_of(pid))
            else:
                continue
            pending += tree[pid].children
        return tree

    def _is_still_starting(self) -> bool:
        """Check whether a process of the last look is still starting. That is much cheaper than reading the tree."""
        while self._starting:
            states, cpu = _read_from_proc(self._starting[-1]) or (set(), 0.0)
            if RUNNING in states and cpu - self.cpu[self._starting[-1]] < thresholds.STARTING_CPU:
                return True
            self._starting.pop()
        return False


def _lineage(pid: int, parents: dict[int, int]) -> list[int]:
    found = [pid]
    while (pid := parents.get(pid, 0)) and pid not in found:
        found.append(pid)
    return found


def blocked_cpu(pid: int) -> float | None:
    """The CPU seconds of a process, if all its threads are known to be blocked."""
    found = _read_from_proc(pid)
    return found[1] if found is not None and found[0].isdisjoint((RUNNING, UNKNOWN)) else None


def find_passive(known: list[int], holds: list[Hold], *, sees_input: bool) -> list[int]:
    """Correct the holds of rank 0. Many systems show the timeout of a wait only to ancestors, such as the test."""
    pids = {*known, *(each.pid for each in holds if each.kind == WAITING)}
    return [pid for pid in pids if is_passive(pid, sees_input=sees_input)]


def is_passive(pid: int, *, sees_input: bool = False) -> bool:
    """Whether a process is blocked until another acts. ``sees_input``: the writers of job input are watched."""
    found = _read_from_proc(pid) if process_table.has_proc() else None
    if found is not None and found[0] - {PASSIVE} == {SOCKET}:
        return reads_input_from_broker(pid)
    if found is None or found[0] != {POLLING}:
        return found is not None and found[0] == {PASSIVE}
    if process_table.name_of(pid) == "bwrap":
        # It only waits for its command.
        return True
    if is_shell(pid):
        tasks = process_table.children_finder()(pid)
        return bool(tasks) and (all(map(process_table.is_suspended, tasks)) or (sees_input and awaits_job_input(pid)))
    # `tail -f` waits for the change of a file.
    is_untimed = all(real_sleep.has_timeout(pid, thread) is False for thread in process_table.threads_of(pid))
    return is_untimed and "anon_inode:inotify" in process_table.open_files(pid)


def _has_slept(pid: int, before: _Process) -> bool:
    """Whether a process with one thread is blocked, and has not run since it was read."""
    if not before.states.isdisjoint((RUNNING, UNKNOWN)):
        return False
    fields = process_table.read_status(pid)
    if fields[:1] != [b"S"] or fields[17] != b"1":
        return False
    precise = process_table.read_file(pid, "schedstat").split()
    return bool(precise) and int(precise[0]) / 1e9 == before.cpu


def _read_from_proc(pid: int) -> tuple[set[str], float] | None:
    threads = [read_thread(pid, thread) for thread in process_table.threads_of(pid)]
    alive = [thread for thread in threads if thread is not None]
    return ({state for state, _ in alive}, sum(cpu for _, cpu in alive)) if alive else None


def _read_from_psutil(pid: int) -> tuple[set[str], float] | None:
    import psutil

    try:
        process = psutil.Process(pid)
        return None if process.status() == psutil.STATUS_ZOMBIE else ({UNKNOWN}, sum(process.cpu_times()[:2]))
    except psutil.Error:
        return None
