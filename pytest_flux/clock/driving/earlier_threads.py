"""The threads that are already running when ``follow()`` begins, such as those of an executor from a fixture.

We cannot follow them all. A wait that has begun in real time cannot be interrupted, and a server or a watchdog must
keep its real timeouts. The threads of a ``FluxExecutor`` have neither problem: they only work for the instance, and
poll ten times a second. So we *adopt* them: they hold time from now on, and their next wait is virtual. The
threads of a pool are followed for one task at a time (``pool_tasks.py``).

A jump over any other thread is reported, unless that thread has been idle or belongs to the test runner.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.clock import reports, thresholds
from pytest_flux.clock.following.current import adopted
from pytest_flux.clock.following.monotonic import MonotonicClocks, continued
from pytest_flux.clock.following.threads import belongs_to_tool
from pytest_flux.clock.following.wait import MICROSECONDS, FollowedThread
from pytest_flux.clock.holds import WAITING, Hold
from pytest_flux.clock.inspection.thread_states import PASSIVE, read_thread
from pytest_flux.clock.patching import executor_threads
from pytest_flux.clock.patching.pool_tasks import PoolTasks
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.following.follower import Follower

_TRIO_WORKERS = "trio._core._thread_cache"
"""Trio keeps idle threads for ten seconds. They get no work from followed threads (``trio_patches.py``)."""

_UNFOLLOWED = Hold(
    WAITING,
    reason="runs in real time, because it started before clock.follow()",
    remedy="if the test depends on this thread, start it inside the block",
)


class EarlierThreads:
    """Adopts these threads for ``driver``, and reports jumps over the rest."""

    def __init__(self, driver: Follower) -> None:
        self._driver = driver
        self.pool_tasks = PoolTasks(driver)
        self._adopted: dict[threading.Thread, FollowedThread] = {}
        # The state of each thread that may still have to be reported, and when it was read.
        self._seen = {each: _read(each) for each in threading.enumerate() if _is_of_user(each)}
        self._seen_at = time.monotonic(), driver.now

    # -- adopting threads

    def adopt_executors(self) -> None:
        """Adopt the threads of all FluxExecutors, and wait until their current polls in real time have ended."""
        executors = [
            each
            for each in threading.enumerate()
            if executor_threads.can_follow(each) and each.ident != threading.get_ident()
        ]
        if not executors:
            return
        # Make their timers overdue. Otherwise the time of the first submission would depend on the last real poll.
        start = continued.monotonic_ns() + round(thresholds.EXECUTOR_CYCLE * 1e9)
        self._driver.monotonic = MonotonicClocks(start, self._driver.now)
        for thread in executors:
            self._adopt(thread)
        end = time.monotonic() + thresholds.EXECUTOR_ADOPTION
        for thread, followed in list(self._adopted.items()):
            while (wait := followed.open_wait) is None and thread.is_alive() and time.monotonic() < end:
                time.sleep(thresholds.SHORTEST_PAUSE)
            if wait is not None and followed.was_idle_poll:
                self._driver.wake_next(wait)

    def _adopt(self, thread: threading.Thread) -> None:
        followed = self._driver.add()
        followed.is_adopted = followed.is_executor = True
        followed.ident, followed.native_id = thread.ident or 0, thread.native_id or 0
        followed.has_work = partial(executor_threads.has_work, thread)
        thread._flux_thread = self._adopted[thread] = followed  # type: ignore[attr-defined]
        adopted[followed.native_id] = self._driver, followed

    # -- watching them

    def look(self) -> None:
        """Forget the threads that have exited, and report jumps. The mover calls this in each round."""
        for thread in [each for each in list(self._adopted) if not each.is_alive()]:
            self._driver.remove(self._adopted.pop(thread))
        if self._seen and time.monotonic() - self._seen_at[0] > thresholds.EARLIER_THREADS_POLL:
            self._report_jump()
        elif not self._has_jumped():
            for thread in [each for each in list(self._seen) if not each.is_alive()]:
                del self._seen[thread]

    def close(self) -> None:
        """Report the last jumps, and let go of the threads. The driver must have been closed."""
        self._report_jump()
        adopted.clear()
        for followed in self._adopted.values():
            followed.close()

    def _has_jumped(self) -> bool:
        real, virtual = self._seen_at
        return (self._driver.now - virtual) / MICROSECONDS - (time.monotonic() - real) > thresholds.NOTICEABLE_JUMP

    def _report_jump(self) -> None:
        has_jumped = self._has_jumped()
        for thread, before in list(self._seen.items()):
            self._seen[thread] = state = _read(thread)
            has_slept = state == before and state is not None and state[0] == PASSIVE and not _has_late_wait(thread)
            is_missed = has_jumped and not has_slept and thread not in self.pool_tasks.workers
            if is_missed:
                reports.report_jump(_UNFOLLOWED._replace(owner=f"thread {thread.name!r}"))
            if is_missed or not thread.is_alive():
                del self._seen[thread]
        self._seen_at = time.monotonic(), self._driver.now


def _is_of_user(thread: threading.Thread) -> bool:
    # A dummy stands for a thread of `_thread` or of C code, and stays listed after that thread has exited.
    if thread in (threading.current_thread(), threading.main_thread()) or isinstance(thread, threading._DummyThread):
        return False
    # The plugin marks the threads that exist before the collection.
    is_of_plugin = belongs_to_tool(thread) or hasattr(thread, "_flux_precedes_tests")
    is_of_trio = getattr(getattr(thread, "_target", None), "__module__", None) == _TRIO_WORKERS
    return thread.is_alive() and not (is_of_plugin or is_of_trio or executor_threads.can_follow(thread))


def _read(thread: threading.Thread) -> tuple[str, float] | None:
    return read_thread(os.getpid(), thread.native_id or 0)


def _has_late_wait(thread: threading.Thread) -> bool:
    """Whether a thread is still in a wait of an earlier block, whose timeout the OS does not see."""
    followed = getattr(thread, "_flux_thread", None)
    return followed is not None and (wait := followed.open_wait) is not None and wait.deadline != float("inf")
