"""The programs of a stuck test. A stall ends those that it waits for, and those that its teardown would end."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.instance.started_by import given_up, left_running, report_programs
from pytest_flux.ownership.hung_exit import kill_if_exit_hangs
from pytest_flux.ownership.process import Process, kill_each, with_descendants
from pytest_flux.plugin.features.stuck import waits
from pytest_flux.plugin.instances import run
from pytest_flux.simtime.following.collector import paused_collector
from pytest_flux.simtime.inspection.descriptions import name_process
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import _thread

if TYPE_CHECKING:
    import pytest

_MOST_NAMES = 5


class Programs:
    """The children that this process starts from now on, and those that this thread waits for with ``subprocess``.

    Other children belong to fixtures, which stop them.
    """

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._thread, self._native_thread = _thread.get_ident(), _thread.get_native_id()
        self.spare_existing()

    def spare_existing(self) -> None:
        """Leave out the children that exist now."""
        self._spared = process_table.children()

    def describe(self) -> list[str]:
        """Name the first few programs."""
        programs = self.list_trees()
        names = [name_process(process.pid) for process in programs[:_MOST_NAMES]]
        return names if len(programs) <= _MOST_NAMES else [*names, f"and {len(programs) - _MOST_NAMES} more"]

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Kill the programs that a stall ends after a with statement, even those that it turns into orphans."""
        trees = self.list_trees()
        awaited = self._find_awaited({process.pid for process in trees})
        pool = run.pool_if_any(self._config)
        mark = None if pool is None else pool.marks.current()
        left = [] if mark is None else [each for each in mark.find() if each in trees and each not in awaited]
        report_programs(awaited, given_up("by stall_timeout, because the test was waiting for it"))
        report_programs(left, left_running("by stall_timeout"))
        self._config.add_cleanup(partial(_guard_exit, trees))
        yield
        kill_each([*awaited, *left])

    def _find_awaited(self, pids: set[int]) -> list[Process]:
        with paused_collector:
            awaited = waits.in_libraries(self._thread) | waits.in_kernel(self._native_thread, pids)
        return with_descendants(sorted(awaited & pids))

    def list_trees(self) -> list[Process]:
        """Return the running programs and their descendants."""
        # simtime/patching/debuggers.py explains why the collector must not run.
        with paused_collector:
            spared = self._spared - waits.in_subprocess(self._thread)
        return with_descendants(sorted(process_table.children() - spared - process_table.own_servers))


def _guard_exit(programs: list[Process]) -> None:
    """A stall spares the programs that later tests may need. After the last test, they must not block the exit."""
    if _find_joined(programs):
        kill_if_exit_hangs(partial(_find_joined, programs), "of a stalled test")


def _find_joined(programs: list[Process]) -> list[Process]:
    """Those ``programs`` that multiprocessing or a thread will wait for, and their descendants."""
    with paused_collector:
        joined = {pid for thread in sys._current_frames() for pid in waits.in_subprocess(thread)}
    if multiprocessing := sys.modules.get("multiprocessing"):
        joined.update(child.pid for child in multiprocessing.active_children())
    return with_descendants(each.pid for each in programs if each.pid in joined and each.is_running())
