"""Signal and end processes that are not our children, and whose ids may therefore be reused at any time."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, signal, time

# Seconds from SIGKILL until we give up on a process that hangs in the kernel, or is another user's.
_KILL_LIMIT = 5.0
_INTERVAL = 0.005
# An index into the result of read_status(). Unlike a date, this value does not change when the system clock is set.
_START_TICKS = 19


class Process(NamedTuple):
    """A process. ``started`` distinguishes it from a later one with the same id."""

    pid: int
    started: float | None

    def is_running(self) -> bool:
        """Whether the process has not exited."""
        return not process_table.has_exited(self.pid) and identify(self.pid) == self

    def send_signal(self, signum: int) -> None:
        """Send a signal, unless the process is gone or we lack the permission."""
        try:
            if self.started is not None and identify(self.pid) == self:
                os.kill(self.pid, signum)
        except (ProcessLookupError, PermissionError):
            return


def identify(pid: int) -> Process:
    """Return the process that has this id now."""
    if not process_table.has_proc():
        return Process(pid, process_table.start_time(pid))
    fields = process_table.read_status(pid)
    return Process(pid, int(fields[_START_TICKS]) if fields else None)


def with_descendants(pids: Iterable[int]) -> list[Process]:
    """Return the running processes among ``pids`` and their descendants, parents first."""
    found, children_of = list(pids), process_table.children_finder()
    for pid in found:
        found += children_of(pid)
    return [identify(pid) for pid in dict.fromkeys(found) if not process_table.has_exited(pid)]


def kill_each(processes: Iterable[Process]) -> None:
    """Kill processes without waiting for them."""
    for process in processes:
        process.send_signal(signal.SIGKILL)


def end_all(find: Callable[[], Iterable[Process]], grace: float = 0.0) -> None:
    """End the processes that ``find`` returns, and wait for their exit. It is called again, because they may fork.

    With ``grace``, they get SIGTERM that many seconds before SIGKILL.
    """
    running = list(find())
    if grace:
        for process in running:
            process.send_signal(signal.SIGTERM)
            process.send_signal(signal.SIGCONT)
    start = time.monotonic()
    while running and (waited := time.monotonic() - start) < grace + _KILL_LIMIT:
        if waited >= grace:
            kill_each(running)
        time.sleep(_INTERVAL)
        # An exiting process loses its environment before it releases its files and locks.
        running = list({*filter(Process.is_running, running), *find()})
