"""Replacements for starting and joining threads, and for the waits of `threading` and `queue`."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator
from types import FunctionType
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.clock.following.current import active_follower, caller, current, here
from pytest_flux.clock.following.packages import DEBUGGERS, TOOLS
from pytest_flux.clock.following.stretch import EXECUTOR
from pytest_flux.clock.following.wait import FollowedThread, Wait
from pytest_flux.clock.patching.executor_threads import stop_if_finished
from pytest_flux.clock.thresholds import SHORTEST_PAUSE
from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    from pytest_flux.clock.following.follower import Follower
    from pytest_flux.clock.patching.replacements import Place, Places

    Thread = threading.Thread
else:
    # This module is imported by the first follow(), when a test may have replaced the name `threading.Thread`.
    Thread = threading._MainThread.__base__


def _threading_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    yield module, "_allocate_lock", _allocate_lock
    for name, replace in (("start", _replace_start), ("join", _replace_join)):
        found = getattr(Thread, name)
        # Leave mocks alone, and our own replacement, which a test's monkeypatch may have put back after a block.
        if isinstance(found, FunctionType) and found.__module__ != __name__:
            yield Thread, name, replace(found)


def _pool_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    pool = module.ThreadPoolExecutor
    yield pool, "_adjust_thread_count", _see_idle_threads(pool._adjust_thread_count)


THREAD_PLACES: Places = {
    "threading": _threading_places,
    "queue": lambda module: [(module, "SimpleQueue", module._PySimpleQueue)],
    "concurrent.futures.thread": _pool_places,
}


class _Waiter:
    """A lock for one call of `Condition.wait`, on which all waits of `threading` and `queue` are based."""

    def __init__(self, follower: Follower, thread: FollowedThread) -> None:
        self._follower = follower
        self._thread = thread
        self._is_locked = False
        self._wait: Wait | None = None

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """See threading.Lock."""
        if timeout > threading.TIMEOUT_MAX:
            raise OverflowError("timeout value is too large")
        if self._is_locked and blocking:
            self._wait = Wait(self._follower.after(None if timeout < 0 else timeout))
            # Another thread may have released the lock before it could see the wait.
            if self._is_locked:
                self._follower.wait(self._thread, self._wait)
        was_free, self._is_locked = not self._is_locked, True
        return was_free

    def release(self) -> None:
        """See threading.Lock."""
        if not self._is_locked:
            raise RuntimeError("release unlocked lock")
        self._is_locked = False
        follower, wait, followed = self._follower, self._wait, current()
        if wait is None:
            return
        if followed is not None and followed[1].is_executor:
            # Wake the thread once the executor has handled all events of this moment. Otherwise it would depend on
            # the OS which futures the thread sees as done.
            follower.wake_next(wait)
        else:
            follower.wake(wait)
        follower.note_event()


def _allocate_lock() -> Any:  # noqa: ANN401 - a lock of one kind or the other
    followed = current()
    # The callers are Condition.wait(), Event.wait(), and then the code that waits.
    return _thread.allocate_lock() if followed is None or caller(3).startswith(DEBUGGERS) else _Waiter(*followed)


def _has_begun(thread: threading.Thread) -> bool:
    # The property `ident` fails if a subclass has not called Thread.__init__().
    return getattr(thread, "_ident", None) is not None


def _is_gone(thread: threading.Thread) -> bool:
    """Whether a thread has exited. In a forked process, so have the parent's threads, without announcing it."""
    # A thread that is still starting does not count as alive.
    return thread not in threading._limbo and not Thread.is_alive(thread)  # type: ignore[attr-defined]


def _replace_start(original: Callable[..., None]) -> Callable[..., None]:
    return lambda self: _start_thread(self, original)


def _replace_join(original: Callable[..., None]) -> Callable[..., None]:
    return lambda self, timeout=None: _join_thread(self, timeout, original)


def _start_thread(self: threading.Thread, start: Callable[..., None]) -> None:
    parent = current()
    if parent is None or _has_begun(self) or _is_tool(caller(2)):
        # In the second case the original raises an error: a thread can only be started once.
        with waiting.real_time:
            start(self)
        return
    follower, run = parent[0], self.run
    # The thread counts as running from now on, so that time cannot move before it has started.
    thread = follower.add()
    thread.is_executor = type(self).__module__ == EXECUTOR

    def discard() -> None:
        if vars(self).pop("_flux_thread", None) is not None:
            follower.remove(thread)

    def run_followed() -> None:
        if not _has_begun(self):
            # The test has replaced start() with a function that calls run() in the current thread.
            discard()
            run()
            return
        here.followed = follower, thread
        thread.attach()
        follower.note_change()
        try:
            if thread.is_executor and not follower.is_over:
                # Let the other threads go first, so that its first poll does not race with their submissions.
                follower.sleep(thread, 0)
            run()
        finally:
            thread.done.set()
            here.followed = None
            follower.remove(thread)

    self.run = run_followed  # type: ignore[method-assign]
    self._flux_thread = thread  # type: ignore[attr-defined]
    try:
        start(self)
    finally:
        # If only the wait for the start of the thread was interrupted, the thread runs and cleans up itself.
        if self not in threading._limbo and not _has_begun(self):  # type: ignore[attr-defined]
            discard()


def _join_thread(self: threading.Thread, timeout: float | None, join: Callable[..., None]) -> None:
    if _is_tool(caller(2)):
        with waiting.real_time:
            join(self, timeout)
        return
    other = None if getattr(self, "_ident", None) == threading.get_ident() else getattr(self, "_flux_thread", None)
    if other is not None and other.is_executor and _cannot_wait_for_dropped_executor():
        return
    if other is not None and other.is_adopted:
        _join_adopted(self, other, timeout, join)
    elif other is not None and current() is not None and not _is_gone(self):
        # Wait in virtual time until the thread is about to exit, and then in real time for the exit itself.
        if not other.done.wait(timeout):
            return
        with waiting.real_time:
            join(self)
    else:
        join(self, timeout)


def _cannot_wait_for_dropped_executor() -> bool:
    """Whether the caller of join() is the finalizer of a FluxExecutor, in a thread that keeps the clock from moving.

    The garbage collector runs the finalizer at any moment, and nobody depends on its wait. The executor's thread has
    been told to stop, and does so once time moves again.
    """
    is_finalizer = caller(3) == EXECUTOR and caller(4) == "weakref"
    return is_finalizer and active_follower() is not None and current() is None


def _join_adopted(
    thread: threading.Thread, other: FollowedThread, timeout: float | None, join: Callable[..., None]
) -> None:
    """Join the thread of a FluxExecutor that is older than the block.

    The garbage collector does this for an executor of an earlier test, at any moment, also while time cannot move. So
    a thread without jobs must exit without the clock.
    """
    end = math.inf if timeout is None else time.monotonic() + timeout
    while thread.is_alive() and time.monotonic() < end:
        if stop_if_finished(thread):
            if (wait := other.open_wait) is not None:
                wait.end()
        elif (followed := current()) is not None:
            # None of our code runs when an adopted thread exits.
            followed[0].sleep(followed[1], timeout, lambda: not thread.is_alive())
            if timeout is not None:
                return
        with waiting.real_time:
            join(thread, SHORTEST_PAUSE)


def _is_tool(module: str) -> bool:
    return module.partition(".")[0] in TOOLS


def _see_idle_threads(add_thread: Callable[..., None]) -> Callable[..., None]:
    """Return a replacement for the method with which a ThreadPoolExecutor adds a thread if none is idle.

    Idle threads wait for the pool's queue. A pool that was created before ``with follow()`` has a queue written in C,
    whose waits we cannot see. So replace this queue by one written in Python, unless the pool already has threads.
    """

    def add_followed_thread(pool: Any) -> None:  # noqa: ANN401
        import queue

        before = pool._work_queue
        if current() is not None and not pool._threads and not isinstance(before, queue.SimpleQueue):
            pool._work_queue = queue.SimpleQueue()
            while not before.empty():
                pool._work_queue.put(before.get())
        add_thread(pool)

    return add_followed_thread
