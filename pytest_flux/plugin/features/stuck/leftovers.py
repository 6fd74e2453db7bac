"""End what a stalled test has left running, once it blocks the rest of the run.

A stall spares pools, and programs that later tests may need. A slow teardown is no reason to end them either:
pytest must be waiting for that very program, or for a pool that runs nothing but the stalled test's tasks.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.environment.ownership.hung_exit import kill_if_exit_hangs
from pytest_flux.environment.ownership.process import Process, kill_each, with_descendants
from pytest_flux.instance.leftover_programs import kill_reason, report_programs
from pytest_flux.plugin.features.stuck import pools, waits
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    import pytest

_SLOW_SHUTDOWN = 15.0
"""The least number of seconds for a leftover that may be healthy, because the test was not waiting for it."""


class Leftovers:
    """Create this in pytest's thread when a phase or fixture starts. Earlier work of pools is not the test's."""

    def __init__(self, item: pytest.Item, stall_timeout: float) -> None:
        self._item, self._stall_timeout = item, stall_timeout
        self._thread, self._native_thread = _thread.get_ident(), _thread.get_native_id()
        self._earlier = {each for pool in pools.find() for each in (*pool.tasks, *with_descendants(pool.workers))}
        self._tasks: set[object] = set()
        self._stalled_on: set[object] = set()
        self._programs: list[Process] = []
        self._blocking_since: dict[object, float] = {}
        self._is_watching = False

    def watch(self, programs: list[Process]) -> None:
        """The test has stalled. Watch its ``programs`` and unfinished tasks until Python exits."""
        self._programs += programs
        self._tasks |= {task for pool in pools.find() for task in pool.tasks} - self._earlier
        with paused_collector:
            self._stalled_on |= waits.for_threads_or_futures(self._thread)
        if (self._programs or self._tasks) and not self._is_watching:
            self._is_watching = True
            ticker.add(self._tick)
            self._item.config.add_cleanup(self._guard_exit)

    def _tick(self) -> None:
        # Tests change the objects that we are reading. The next tick tries again.
        with suppress(Exception):
            with paused_collector:
                blockers = list(self._find_blockers())
            now = time.monotonic()
            self._blocking_since = {key: self._blocking_since.get(key, now) for key, _, _ in blockers}
            for key, grace_period, end in blockers:
                if now - self._blocking_since[key] >= grace_period:
                    end()

    def _find_blockers(self) -> Iterator[tuple[object, float, Callable[[], None]]]:
        """Yield each leftover for which pytest is waiting, the seconds that it gets, and a function that ends it."""
        if waits.has_timeout(self._thread):
            return
        state, found = state_of(self._item.config), list(pools.find())
        # After Ctrl-C, fixtures are torn down outside any test.
        is_teardown = state.is_teardown or state.item is None
        awaited = waits.for_threads_or_futures(self._thread)
        grace_period = max(self._stall_timeout, _SLOW_SHUTDOWN)
        for pool in found:
            if pool.runs_only(self._tasks) and not awaited.isdisjoint([pool.manager, *pool.tasks]):
                # Act before a teardown counts as stalled itself. The time starts again whenever a task finishes.
                is_stuck = is_teardown and pool.runs_only(self._stalled_on)
                yield (
                    pool.running(),
                    self._stall_timeout / 2 if is_stuck else grace_period,
                    partial(self._end_pool, pool),
                )
        workers = {pid for pool in found for pid in pool.workers}
        if is_teardown and (pids := {each.pid for each in self._programs if each.is_running()} - workers):
            for pid in waits.among(pids, self._thread, self._native_thread):
                yield pid, grace_period, partial(self._end_program, pid)

    def _end_program(self, pid: int) -> None:
        self._report(processes := with_descendants([pid]))
        kill_each(processes)

    def _end_pool(self, pool: pools.ProcessPool) -> None:
        self._report(processes := self._processes_of(pool))
        # A multiprocessing.Pool would replace its workers, and keep waiting for their results.
        if owner := getattr(pool.tasks[0], "_pool", None):
            owner.terminate()
        kill_each(processes)

    def _processes_of(self, pool: pools.ProcessPool) -> list[Process]:
        return [
            each for each in with_descendants(pool.workers) if each.pid in pool.workers or each not in self._earlier
        ]

    def _report(self, processes: list[Process]) -> None:
        reason = kill_reason(f"because it was blocking the run after {self._item.nodeid} had stalled")
        report_programs(processes, reason._replace(is_urgent=state_of(self._item.config).item is None))

    def _guard_exit(self) -> None:
        ticker.remove(self._tick)
        if self._find_joined():
            kill_if_exit_hangs(self._find_joined, "of a stalled test")

    def _find_joined(self) -> list[Process]:
        """The leftovers that multiprocessing or a thread will wait for when Python exits, and their descendants."""
        with paused_collector:
            joined = {pid for thread in sys._current_frames() for pid in waits.in_subprocess(thread)}
        if multiprocessing := sys.modules.get("multiprocessing"):
            joined.update(child.pid for child in multiprocessing.active_children())
        programs = with_descendants(each.pid for each in self._programs if each.pid in joined and each.is_running())
        workers = [each for pool in pools.find() if pool.runs_only(self._tasks) for each in self._processes_of(pool)]
        return list({*programs, *workers})
