"""Replacements for starting and joining threads, and for the waits of `threading` and `queue`."""

from __future__ import annotations

import queue
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

from pytest_flux.simtime.current import DEBUGGERS, TOOLS, Place, caller, current, here
from pytest_flux.simtime.stretch import EXECUTOR
from pytest_flux.simtime.threads import FollowedThread
from pytest_flux.simtime.time_patches import clock_patches
from pytest_flux.system import waiting

_start, _join = threading.Thread.start, threading.Thread.join


def thread_places() -> Iterator[Place]:
    """Yield the attributes to replace."""
    yield threading, "_allocate_lock", _allocate_lock
    yield threading.Thread, "start", _start_thread
    yield threading.Thread, "join", _join_thread
    yield queue, "SimpleQueue", queue._PySimpleQueue  # type: ignore[attr-defined]
    pools = sys.modules.get("concurrent.futures.thread")
    if pools is not None:
        pool = pools.ThreadPoolExecutor
        yield pool, "_adjust_thread_count", _see_idle_threads(pool._adjust_thread_count)


class _Waiter:
    """A lock for one call of `Condition.wait`, on which all waits of `threading` and `queue` are based."""

    def __init__(self, thread: FollowedThread) -> None:
        self._thread = thread
        self._follower = thread.follower
        self._is_locked = False
        self._is_awaited = False

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """See threading.Lock."""
        follower, thread = self._follower, self._thread
        with follower.lock:
            if not self._is_locked:
                self._is_locked = True
                return True
            if not blocking:
                return False
            self._is_awaited = True
            must_wait = follower.begin_wait(thread, follower.after(None if timeout < 0 else timeout))
        try:
            if must_wait:
                follower.block(thread)
        finally:
            with follower.lock:
                was_released, self._is_awaited = not self._is_awaited, False
        return was_released

    def release(self) -> None:
        """See threading.Lock."""
        with self._follower.lock:
            if not self._is_locked:
                raise RuntimeError("release unlocked lock")
            if self._is_awaited:
                # The lock stays locked: the waiting thread has it now.
                self._is_awaited = False
                self._follower.note_event()
                if here.thread is not None and here.thread.is_executor and not self._follower.is_over:
                    # Wake the thread once the executor has handled all events of this moment. Otherwise it would
                    # depend on the OS which futures the thread sees as done.
                    self._thread.deadline = self._follower.now
                else:
                    self._follower.wake(self._thread)
            else:
                self._is_locked = False


def _allocate_lock() -> Any:  # noqa: ANN401 - a lock of one kind or the other
    thread = current()
    # The callers are Condition.wait(), Event.wait(), and then the code that waits.
    return threading.Lock() if thread is None or caller(3).startswith(DEBUGGERS) else _Waiter(thread)


def _has_begun(thread: threading.Thread) -> bool:
    # The property `ident` fails if a subclass has not called Thread.__init__().
    return getattr(thread, "_ident", None) is not None


def _start_thread(self: threading.Thread) -> None:
    parent = current()
    if parent is None or _has_begun(self) or _is_tool(caller(1)):
        # In the second case the original raises an error: a thread can only be started once.
        with waiting.real_time:
            _start(self)
        return
    follower, run = parent.follower, self.run
    # The thread counts as running from now on, so that time cannot move before it has started.
    thread = follower.add()
    thread.is_executor = type(self).__module__ == EXECUTOR
    clock_patches.enter()

    def run_followed() -> None:
        here.thread = thread
        thread.attach()
        try:
            if thread.is_executor:
                # Let the other threads go first, so that its first poll does not race with their submissions.
                follower.sleep(thread, 0)
            run()
        finally:
            thread.done.set()
            follower.remove(thread)
            clock_patches.leave()

    self.run = run_followed  # type: ignore[method-assign]
    self._flux_thread = thread  # type: ignore[attr-defined]
    try:
        _start(self)
    except BaseException:
        # If only the wait for the start of the thread was interrupted, the thread runs and cleans up itself.
        if self not in threading._limbo and not _has_begun(self):  # type: ignore[attr-defined]
            follower.remove(thread)
            clock_patches.leave()
        raise


def _join_thread(self: threading.Thread, timeout: float | None = None) -> None:
    if _is_tool(caller(1)):
        with waiting.real_time:
            _join(self, timeout)
        return
    other = getattr(self, "_flux_thread", None)
    if other is not None and current() is not None and self is not threading.current_thread():
        # Wait in virtual time until the thread is about to exit, and then in real time for the exit itself.
        if not other.done.wait(timeout):
            return
        with waiting.real_time:
            _join(self)
    else:
        _join(self, timeout)


def _is_tool(module: str) -> bool:
    return module.partition(".")[0] in TOOLS


def _see_idle_threads(add_thread: Callable[..., None]) -> Callable[..., None]:
    """Return a replacement for the method with which a ThreadPoolExecutor adds a thread if none is idle.

    Idle threads wait for the pool's queue. A pool that was created before ``with follow()`` has a queue written in C,
    whose waits we cannot see. So replace this queue by one written in Python, unless the pool already has threads.
    """

    def add_followed_thread(pool: Any) -> None:  # noqa: ANN401
        before = pool._work_queue
        if current() is not None and not pool._threads and not isinstance(before, queue.SimpleQueue):
            pool._work_queue = queue.SimpleQueue()
            while not before.empty():
                pool._work_queue.put(before.get())
        add_thread(pool)

    return add_followed_thread
