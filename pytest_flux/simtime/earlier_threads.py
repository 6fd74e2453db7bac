"""The threads that are already running when ``follow()`` begins, such as those of an executor from a fixture.

We cannot follow them all. A wait that has begun in real time cannot be interrupted, and a server or a watchdog must
keep its real timeouts. So a thread is only *adopted* if it works for the code in the block:

* A thread of a ``FluxExecutor`` polls for its jobs, so it is adopted when the block begins.
* An idle thread is adopted when a followed thread wakes it, through a ``ThreadPoolExecutor`` or through a
  ``Condition``, on which queues, events and futures are based.

An adopted thread holds time from then on, and its next wait is virtual. A jump over any other thread is reported,
unless that thread is idle or belongs to the test runner.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from traceback import walk_stack
from typing import TYPE_CHECKING, Any

from pytest_flux.simtime import reports, thresholds
from pytest_flux.simtime.collector import paused_collector
from pytest_flux.simtime.current import BINDINGS, adopted, current
from pytest_flux.simtime.holds import WAITING, Hold
from pytest_flux.simtime.monotonic import MonotonicClocks, continued
from pytest_flux.simtime.stretch import EXECUTOR
from pytest_flux.simtime.thread_states import PASSIVE, read_thread
from pytest_flux.simtime.threads import belongs_to_tool
from pytest_flux.simtime.wait import MICROSECONDS, FollowedThread
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.simtime.follower import Follower
    from pytest_flux.simtime.replacements import Place, Places

_POOLS = "concurrent.futures.thread"
_CONDITION_WAIT = threading.Condition.wait.__code__

_UNFOLLOWED = Hold(
    WAITING,
    reason="runs in real time, because it started before clock.follow()",
    remedy="if the test depends on this thread, start it inside the block",
)


class EarlierThreads:
    """Adopts these threads for ``driver``, and reports jumps over the rest."""

    def __init__(self, driver: Follower) -> None:
        self._driver = driver
        self._others = {each for each in threading.enumerate() if _is_of_user(each)}
        self._adopted: dict[threading.Thread, FollowedThread] = {}
        # The state of each thread that has been neither adopted nor reported, and when it was read.
        self._seen = {each: _read(each) for each in self._others}
        self._seen_at = time.monotonic(), driver.now

    # -- adopting threads

    def adopt_executors(self) -> None:
        """Adopt the threads of all FluxExecutors, and wait until their current polls in real time have ended."""
        executors = [each for each in threading.enumerate() if each in self._others and _is_executor(each)]
        if not executors:
            return
        # Make their timers overdue. Otherwise the time of the first submission would depend on the last real poll.
        start = continued.monotonic_ns() + round(thresholds.EXECUTOR_CYCLE * 1e9)
        self._driver.monotonic = MonotonicClocks(start, self._driver.now)
        self._adopt(executors)
        end = time.monotonic() + thresholds.EXECUTOR_ADOPTION
        for thread, followed in list(self._adopted.items()):
            while (wait := followed.open_wait) is None and thread.is_alive() and time.monotonic() < end:
                time.sleep(thresholds.SHORTEST_PAUSE)
            if wait is not None and followed.was_idle_poll:
                self._driver.wake_next(wait)

    def _adopt(self, threads: Iterable[threading.Thread]) -> None:
        for thread in threads:
            try:
                self._others.remove(thread)
            except KeyError:
                # It is followed already.
                continue
            self._seen.pop(thread, None)
            followed = self._driver.add()
            followed.is_adopted = True
            followed.ident, followed.native_id = thread.ident or 0, thread.native_id or 0
            if _is_executor(thread):
                followed.is_executor, followed.has_work = True, partial(_has_work, thread)
            thread._flux_thread = self._adopted[thread] = followed  # type: ignore[attr-defined]
            adopted[followed.native_id] = self._driver, followed

    @property
    def places(self) -> Places:
        """The replacements that notice when a followed thread wakes an earlier one."""
        return {"threading": self._condition_places, _POOLS: self._pool_places} if self._others else {}

    def _condition_places(self, module: Any) -> Iterator[Place]:  # noqa: ANN401
        notify: Callable[..., None] = module.Condition.notify

        def adopt_and_notify(condition: Any, n: int = 1) -> None:  # noqa: ANN401
            if self._others and condition._waiters and current() is not None:
                self._adopt(each for each, awaited in _find_idle(self._others.copy()).items() if awaited is condition)
            notify(condition, n)

        yield module.Condition, "notify", adopt_and_notify

    def _pool_places(self, module: Any) -> Iterator[Place]:  # noqa: ANN401
        submit: Callable[..., object] = module.ThreadPoolExecutor.submit

        def adopt_and_submit(pool: Any, /, *arguments: object, **keywords: object) -> object:  # noqa: ANN401
            if current() is not None:
                self._adopt(sorted(self._others & pool._threads, key=lambda each: each.name))
            return submit(pool, *arguments, **keywords)

        yield module.ThreadPoolExecutor, "submit", adopt_and_submit

    # -- watching them

    def look(self) -> None:
        """Forget the threads that have exited, and report jumps. The mover calls this in each round."""
        for thread in [each for each in list(self._adopted) if not each.is_alive()]:
            self._driver.remove(self._adopted.pop(thread))
        if self._seen and time.monotonic() - self._seen_at[0] > thresholds.EARLIER_THREADS_POLL:
            self._report_jump()
        elif not self._has_jumped():
            for thread in [each for each in list(self._seen) if not each.is_alive()]:
                self._seen.pop(thread, None)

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
        if self._has_jumped():
            seen = self._seen.copy()
            idle = _find_idle(seen)
            for thread, before in seen.items():
                has_slept = before is not None and before[0] == PASSIVE and _read(thread) in (before, None)
                if thread not in idle and (not has_slept or _has_late_wait(thread)) and thread in self._others:
                    self._seen.pop(thread, None)
                    reports.report_jump(_UNFOLLOWED._replace(owner=f"thread {thread.name!r}"))
        self._seen_at = time.monotonic(), self._driver.now


def _is_of_user(thread: threading.Thread) -> bool:
    # A dummy stands for a thread of `_thread` or of C code, and stays listed after that thread has exited.
    if thread in (threading.current_thread(), threading.main_thread()) or isinstance(thread, threading._DummyThread):
        return False
    # The plugin marks the threads that exist before the collection.
    is_of_plugin = belongs_to_tool(thread) or hasattr(thread, "_flux_precedes_tests")
    return thread.is_alive() and (_is_executor(thread) or not is_of_plugin)


def _read(thread: threading.Thread) -> tuple[str, float] | None:
    return read_thread(os.getpid(), thread.native_id or 0)


def _has_late_wait(thread: threading.Thread) -> bool:
    """Whether a thread is still in a wait of an earlier block, whose timeout the OS does not see."""
    followed = getattr(thread, "_flux_thread", None)
    return followed is not None and (wait := followed.open_wait) is not None and wait.deadline != float("inf")


def _find_idle(threads: Iterable[threading.Thread]) -> dict[threading.Thread, object]:
    """The threads that wait for work without a timeout, each with its Condition. That of a pool's thread is None."""
    idle: dict[threading.Thread, object] = {}
    with paused_collector:
        frames = sys._current_frames()
        for thread in threads:
            if (top := frames.get(thread.ident or 0)) is None:
                continue
            if top.f_code.co_name == "_worker" and top.f_globals.get("__name__") == _POOLS:
                idle[thread] = None
            for frame, _ in walk_stack(top):
                if frame.f_code is _CONDITION_WAIT and frame.f_locals.get("timeout") is None:
                    idle[thread] = frame.f_locals.get("self")
    return idle


def _of_executor(thread: threading.Thread, name: str) -> Any:  # noqa: ANN401
    return getattr(thread, f"_FluxExecutorThread__{name}", None)


def _is_executor(thread: threading.Thread) -> bool:
    """Whether this is a thread of a FluxExecutor that uses our bindings. Those of libflux wait in C code."""
    handle = getattr(_of_executor(thread, "flux_handle"), "handle", None)
    return type(thread).__module__ == EXECUTOR and type(handle).__module__.startswith(BINDINGS)


def _has_work(thread: threading.Thread) -> bool:
    """Whether the next poll of an executor's thread may find a job, or the request to shut down."""
    jobs, shutdown = _of_executor(thread, "packages_to_handle"), _of_executor(thread, "exit_event")
    return jobs is None or shutdown is None or bool(jobs) or shutdown.is_set()
