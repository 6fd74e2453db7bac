"""The programs of a stuck test. A stall ends those that it waits for, and those that its teardown would end."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.inspection.descriptions import name_process
from pytest_flux.environment.ownership.process import Process, kill_each, with_descendants
from pytest_flux.instance.leftover_programs import kill_reason, left_running, report_programs
from pytest_flux.plugin.features.stuck import waits
from pytest_flux.plugin.features.stuck.leftovers import Leftovers
from pytest_flux.plugin.instances import run
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import _thread

if TYPE_CHECKING:
    import pytest

_MOST_NAMES = 5


class Programs:
    """The children that this process starts from now on, and those that this thread waits for with ``subprocess``.

    Other children belong to fixtures, which stop them.
    """

    def __init__(self, item: pytest.Item, stall_timeout: float) -> None:
        self._item, self._stall_timeout = item, stall_timeout
        self._thread, self._native_thread = _thread.get_ident(), _thread.get_native_id()
        self.spare_existing()

    def spare_existing(self) -> None:
        """Leave out the children that exist now."""
        self._spared = process_table.children()
        self._leftovers = Leftovers(self._item, self._stall_timeout) if self._stall_timeout else None

    @property
    def bystanders(self) -> set[int]:
        """The children of fixtures, apart from the instances."""
        return self._spared - process_table.own_servers

    def describe(self) -> list[str]:
        """Name the first few programs."""
        programs = self.list_trees()
        names = [name_process(process.pid) for process in programs[:_MOST_NAMES]]
        return names if len(programs) <= _MOST_NAMES else [*names, f"and {len(programs) - _MOST_NAMES} more"]

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Kill the programs that a stall ends after a with statement, even those that it turns into orphans."""
        trees = self.list_trees()
        with paused_collector:
            pids = waits.among({process.pid for process in trees}, self._thread, self._native_thread)
        awaited = with_descendants(sorted(pids))
        pool = run.pool_if_any(self._item.config)
        mark = None if pool is None else pool.marks.current()
        left = [] if mark is None else [each for each in mark.find() if each in trees and each not in awaited]
        report_programs(awaited, kill_reason("by stall_timeout, because the test was waiting for it"))
        # Give no advice on keeping these programs: a test that polls has one running by chance.
        report_programs(left, left_running("by stall_timeout")._replace(remedy=""))
        if self._leftovers is not None:
            self._leftovers.watch([each for each in trees if each not in awaited and each not in left])
        yield
        kill_each([*awaited, *left])

    def list_trees(self) -> list[Process]:
        """Return the running programs and their descendants."""
        # clock/patching/debuggers.py explains why the collector must not run.
        with paused_collector:
            spared = self._spared - waits.in_subprocess(self._thread)
        return with_descendants(sorted(process_table.children() - spared - process_table.own_servers))
