"""Let the tasks of a ``ThreadPoolExecutor`` follow the clock, even if an earlier block has started its threads.

Such a thread is followed only while it runs a task that a followed thread has submitted. So a server that was
submitted before the block keeps its real timeouts. So does a pool that has never followed a clock, because tests may
use it as a watchdog.

We cannot see an older thread wait for its next task. Instead, one wait stands for a pool's older threads: it has
input, and so keeps time from moving, whenever one of them is about to start a task or to exit.
"""

from __future__ import annotations

import math
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from traceback import walk_stack
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.current import current, here
from pytest_flux.clock.following.wait import Wait

if TYPE_CHECKING:
    from concurrent.futures import ThreadPoolExecutor

    from pytest_flux.clock.following.follower import Follower
    from pytest_flux.clock.patching.replacements import Place

MODULE = "concurrent.futures.thread"


class _EarlierPool:
    """The ``workers`` of a pool that are not followed, and the tasks of followed threads that are still queued."""

    def __init__(self, pool: ThreadPoolExecutor, workers: list[threading.Thread]) -> None:
        # A pool shuts down when it is no longer referenced.
        self.reference = weakref.ref(pool)
        self.workers = workers
        self.queued: set[object] = set()

    def free_workers(self) -> list[threading.Thread]:
        """The workers that are not running a task."""
        return [worker for worker in self.workers if worker.is_alive() and not _runs_task(worker)]

    def is_about_to_act(self) -> bool:
        """Whether a worker is about to start a task, or to exit."""
        return bool((self.queued or getattr(self.reference(), "_shutdown", False)) and self.free_workers())


class PoolTasks:
    """Follows these tasks for ``driver``."""

    def __init__(self, driver: Follower) -> None:
        self._driver = driver
        self._pools: list[_EarlierPool] = []
        self.workers: set[threading.Thread] = set()
        """The older threads that are idle or run a followed task. A jump over them needs no report."""

    def places(self, module: Any) -> Iterator[Place]:  # noqa: ANN401
        """The replacements for ``MODULE``."""
        create, run = module._WorkItem.__init__, module._WorkItem.run

        def create_task(task: object, /, *arguments: object, **keywords: object) -> None:
            create(task, *arguments, **keywords)
            # The caller is submit(). The tested code may have saved that method, so replacing it would not do.
            pool = sys._getframe(1).f_locals.get("self")
            if current() is not None and hasattr(pool, "_threads"):
                self._note_submission(pool, task)

        def run_task(task: object, /, *arguments: object) -> None:
            self._run(task, lambda: run(task, *arguments))

        yield module._WorkItem, "__init__", create_task
        yield module._WorkItem, "run", run_task

    def _note_submission(self, pool: Any, task: object) -> None:  # noqa: ANN401
        earlier = next((each for each in self._pools if each.reference() is pool), None) or self._add_pool(pool)
        if earlier is not None:
            earlier.queued.add(task)

    def _add_pool(self, pool: ThreadPoolExecutor) -> _EarlierPool | None:
        followed = set(self._driver.threads[:])
        workers = [worker for worker in list(pool._threads) if getattr(worker, "_flux_thread", None) not in followed]
        if not any(hasattr(worker, "_flux_thread") for worker in workers):
            return None
        earlier, wait = _EarlierPool(pool, workers), Wait(math.inf)
        wait.is_done = earlier.is_about_to_act
        self._driver.add().wait = wait
        self._pools.append(earlier)
        self.workers.update(earlier.free_workers())
        return earlier

    def _run(self, task: object, run: Callable[[], None]) -> None:
        pool = next((each for each in self._pools if task in each.queued), None)
        if pool is None:
            self.workers.discard(threading.current_thread())
            run()
            return
        with self._following() if current() is None else nullcontext():
            # Only now does the thread hold time by itself.
            pool.queued.discard(task)
            run()

    @contextmanager
    def _following(self) -> Iterator[None]:
        thread = self._driver.add()
        thread.attach()
        here.followed = self._driver, thread
        self.workers.add(threading.current_thread())
        try:
            yield
        finally:
            here.followed = None
            self._driver.remove(thread)


def _runs_task(worker: threading.Thread) -> bool:
    with paused_collector:
        innermost = sys._current_frames().get(worker.ident or 0)
        return innermost is not None and any(
            frame.f_code.co_name == "run" and frame.f_globals.get("__name__") == MODULE
            for frame, _ in walk_stack(innermost)
        )
