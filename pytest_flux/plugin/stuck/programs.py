"""The programs for which a stuck test may be waiting."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from traceback import walk_stack

from pytest_flux.launcher.descendants import signal_each
from pytest_flux.simtime.collector import paused_collector
from pytest_flux.simtime.descriptions import name_process
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import signal

_MOST_NAMES = 5


class Programs:
    """The children that this process starts from now on, and those that ``thread`` waits for with ``subprocess``.

    Other children belong to fixtures, which stop them.
    """

    def __init__(self, thread: int) -> None:
        self._thread = thread
        self.spare_existing()

    def spare_existing(self) -> None:
        """Leave out the children that exist now."""
        self._spared = process_table.children()

    def describe(self) -> list[str]:
        """Name the first few programs."""
        return [name_process(pid) for pid in self._list_trees()[:_MOST_NAMES]]

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Kill the programs and their descendants after a with statement, even those that it turns into orphans."""
        pids = self._list_trees()
        yield
        signal_each(pids, signal.SIGKILL)

    def _find_awaited(self) -> set[int]:
        stack = walk_stack(sys._current_frames()[self._thread])
        calls = [frame for frame, _ in stack if frame.f_globals.get("__name__") == "subprocess"]
        return {getattr(frame.f_locals.get("self"), "pid", 0) for frame in calls}

    def _list_trees(self) -> list[int]:
        # simtime/debuggers.py explains why the collector must not run.
        with paused_collector:
            spared = self._spared - self._find_awaited()
        pids = sorted(process_table.children() - spared - process_table.own_servers)
        children_of = process_table.children_finder()
        for pid in pids:
            pids += children_of(pid)
        return [pid for pid in pids if not process_table.has_exited(pid) and not _serves_later_tests(pid)]


def _serves_later_tests(pid: int) -> bool:
    return b"multiprocessing.resource_tracker" in process_table.read_file(pid, "cmdline")
