"""The clocks and waits of the standard library, in the time of an instance: see ``follower.py``.

time-machine moves the clocks of `time` and `datetime`, wherever they were imported. It leaves monotonic clocks and
waits alone, so we replace these ourselves, in all modules but our own and those of pytest, whose deadlines are in
real time. A replacement calls the original function unless the current thread is followed.
"""

from __future__ import annotations

import os
import queue
import select
import selectors
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from pytest_flux.simtime.follower import MICROSECONDS, FollowedThread, Follower
from pytest_flux.simtime.zmq_patches import zmq_places
from pytest_flux.system import unpatched, waiting

if TYPE_CHECKING:
    from pytest_flux.client import Flux

_REAL = ("pytest_flux", "_pytest", "pytest", "pluggy", "xdist", "execnet", "hypothesis", "time_machine")
"""Packages that stay in real time."""

_SEEN = "pytest_flux.embedded.bindings"
"""The exception in _REAL: tested code uses this package as Flux's own bindings, in the time of the instance."""

_originals: dict[str, Any] = {
    name: getattr(time, name) for name in ("sleep", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns")
}
_new_lock = threading.Lock
_start, _join = threading.Thread.start, threading.Thread.join
_execute = subprocess.Popen._execute_child  # type: ignore[attr-defined]


class _Here(threading.local):
    """The FollowedThread of the current thread; None if the thread is not followed."""

    thread: FollowedThread | None = None


_here = _Here()
_followers: list[Follower] = []
_late: set[str] = set()
"""The URIs of the instances whose answers a fault delays."""


def interrupt(error: BaseException) -> None:
    """Raise an error in the test, if it follows the time of an instance."""
    for follower in _followers[-1:]:
        follower.fail(error)


def expect_late_answers(uri: str, *, is_late: bool) -> None:
    """Record whether a fault delays the answers of the instance at ``uri``, whose time this process may use."""
    (_late.add if is_late else _late.discard)(uri)
    for follower in _followers:
        follower.is_answered_late = follower.uri in _late


@contextmanager
def outlive() -> Iterator[None]:
    """Stop time during a with statement that ends the instance. Afterwards, time moves without the instance."""
    with ExitStack() as stack:
        for follower in _followers:
            stack.enter_context(follower.outlive())
        yield


def _current() -> FollowedThread | None:
    """The current thread, if its clock is that of an instance; otherwise None."""
    thread = _here.thread
    return None if thread is None or thread.follower.is_over or waiting.real_time.depth else thread


def _caller() -> FollowedThread | None:
    """As :func:`_current`, but None if the caller of our replacement stays in real time."""
    thread = _current()
    return None if thread is None or _is_real(sys._getframe(2).f_globals.get("__name__") or "") else thread


def _is_real(module: str) -> bool:
    return module.partition(".")[0] in _REAL and not module.startswith(_SEEN)


# -- clocks


def _sleep(seconds: float, /) -> None:
    thread = _caller()
    if thread is None or seconds <= 0:
        _originals["sleep"](seconds)
    else:
        thread.follower.sleep(thread, seconds)


def _make_clock(name: str) -> Callable[[], Any]:
    """The replacement for a monotonic clock. In ``with follow()``, it starts at the real clock's value."""
    original, is_whole = _originals[name], name.endswith("_ns")

    def read() -> Any:  # noqa: ANN401 - float, or int for nanoseconds
        thread = _here.thread
        if thread is None or waiting.real_time.depth or _is_real(sys._getframe(1).f_globals.get("__name__") or ""):
            return original()
        passed = thread.follower.passed()
        return thread.follower.clocks[name] + (passed * 1000 if is_whole else passed / MICROSECONDS)

    read.__name__ = read.__qualname__ = name
    return read


_replacements = {name: _make_clock(name) for name in _originals if name != "sleep"} | {"sleep": _sleep}


class _Clocks:
    """Replaces the clocks in all modules, until the last followed thread has ended.

    A thread may outlive the ``with follow()`` block, and still wait for a deadline that it computed within the block.
    The real clocks may be hours behind the replaced clocks, so they would reach this deadline hours too late.
    Therefore the thread keeps the replaced clocks, which then run at the speed of real time.
    """

    def __init__(self) -> None:
        self._lock = _new_lock()
        self._threads = 0
        self._replaced: list[tuple[Any, str, object]] = []

    def enter(self) -> None:
        """Count a new followed thread."""
        with self._lock:
            self._threads += 1

    def leave(self) -> None:
        """Record the end of a followed thread. When the last one ends, restore the clocks."""
        with self._lock:
            self._threads -= 1
            if not self._threads:
                for module, name, value in self._replaced:
                    setattr(module, name, value)
                self._replaced.clear()

    def replace(self) -> None:
        """Replace the clocks in all modules that tested code may use."""
        new = {id(original): _replacements[name] for name, original in _originals.items()}
        with self._lock:
            for module in list(sys.modules.values()):
                if not _is_real(getattr(module, "__name__", None) or ""):
                    for name, value in list(getattr(module, "__dict__", {}).items()):
                        if id(value) in new:
                            self._replaced.append((module, name, value))
                            setattr(module, name, new[id(value)])


_clocks = _Clocks()


# -- threads


class _Waiter:
    """A lock for one call of `Condition.wait`, which all waits of `threading` and `queue` are based on."""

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
                self._follower.wake(self._thread)
            else:
                self._is_locked = False


def _allocate_lock() -> Any:  # noqa: ANN401 - a lock of one kind or the other
    thread = _current()
    return _new_lock() if thread is None else _Waiter(thread)


def _has_begun(thread: threading.Thread) -> bool:
    # The property `ident` fails if a subclass has not called Thread.__init__().
    return getattr(thread, "_ident", None) is not None


def _start_thread(self: threading.Thread) -> None:
    parent = _current()
    if parent is None or _has_begun(self):
        # The second case is an error: a thread can be started only once.
        _start(self)
        return
    follower, run = parent.follower, self.run
    # The thread counts as running before it begins. Otherwise, time could move before it has run at all.
    thread = follower.add()
    _clocks.enter()

    def run_followed() -> None:
        _here.thread = thread
        try:
            run()
        finally:
            thread.done.set()
            follower.remove(thread)
            _clocks.leave()

    self.run = run_followed  # type: ignore[method-assign]
    self._flux_thread = thread  # type: ignore[attr-defined]
    try:
        _start(self)
    except BaseException:
        # If only the wait for the beginning of the thread was interrupted, the thread runs, and leaves at its end.
        if self not in threading._limbo and not _has_begun(self):  # type: ignore[attr-defined]
            follower.remove(thread)
            _clocks.leave()
        raise


def _join_thread(self: threading.Thread, timeout: float | None = None) -> None:
    other = getattr(self, "_flux_thread", None)
    if other is not None and _current() is not None and self is not threading.current_thread():
        # Wait in the time of the instance until the thread is about to end. Then wait for its end in real time.
        if not other.done.wait(timeout):
            return
        timeout = None
    _join(self, timeout)


def _see_idle_threads(add_thread: Callable[..., None]) -> Callable[..., None]:
    """Return a replacement for the method with which a ThreadPoolExecutor adds a thread if none is idle.

    Idle threads wait for the pool's queue. A pool that was created before ``with follow()`` has a queue written in C,
    whose waits we cannot see. So replace this queue by one written in Python, unless the pool already has threads.
    """

    def add_followed_thread(pool: Any) -> None:  # noqa: ANN401
        before = pool._work_queue
        if _current() is not None and not pool._threads and not isinstance(before, queue.SimpleQueue):
            pool._work_queue = queue.SimpleQueue()
            while not before.empty():
                pool._work_queue.put(before.get())
        add_thread(pool)

    return add_followed_thread


# -- descriptors, programs and requests


def _make_select(original: Callable[..., Any]) -> Callable[..., Any]:
    def select_followed(self: Any, timeout: float | None = None) -> Any:  # noqa: ANN401
        thread = _current()
        if thread is None or (timeout is not None and timeout <= 0):
            return original(self, timeout)
        poll = select.poll()
        if hasattr(self, "fileno"):
            awaited = {self.fileno(): select.POLLIN}
        else:
            events = {key.fd: key.events for key in self.get_map().values()}
            awaited = {
                descriptor: (select.POLLIN if event & selectors.EVENT_READ else 0)
                | (select.POLLOUT if event & selectors.EVENT_WRITE else 0)
                for descriptor, event in events.items()
            }
        for descriptor, flags in awaited.items():
            poll.register(descriptor, flags)
        # Wait a microsecond longer than requested. Some callers, such as `multiprocessing`, repeat the call until the
        # clock is later than their deadline. If the clock stood exactly at the deadline, they would repeat the call
        # without waiting, and time would never move on.
        wait = None if timeout is None else timeout * 1000 + 0.001
        thread.follower.wait_for_input(thread, poll, wait, list(awaited), is_real=False)
        return original(self, 0)

    return select_followed


def _wait_for_input(
    poll: select.poll, timeout: float | None, descriptors: Collection[int], *, is_real: bool = False
) -> list[tuple[int, int]]:
    thread = _current()
    if thread is None:
        return poll.poll(timeout)
    return thread.follower.wait_for_input(thread, poll, timeout, descriptors, is_real=is_real)


def _sleep_between_attempts(seconds: float) -> None:
    thread = _current()
    if thread is None:
        _originals["sleep"](seconds)
    else:
        thread.follower.sleep(thread, seconds)


def _before_request(topic: str) -> None:
    if waiting.real_time.depth:
        return
    for follower in _followers:
        follower.before_request(_current(), topic)


def _execute_child(self: subprocess.Popen[Any], *arguments: Any) -> None:  # noqa: ANN401
    _note_program()
    _execute(self, *arguments)


def _note_program() -> None:
    _before_request("")
    for follower in _followers:
        follower.note_program()


def _before_fork() -> None:
    try:
        _note_program()
    finally:
        # In the child, `threading` creates new locks before _begin_child() is called. They must be real locks, not
        # our replacements. Python forks even if this function raises an error, and then calls _after_fork().
        waiting.real_time.__enter__()


def _after_fork() -> None:
    waiting.real_time.__exit__()


def _begin_child() -> None:
    """Let a forked process use real time, because the thread that moves time exists only in the parent."""
    _after_fork()
    if _followers:
        _followers.clear()
        _here.thread = None
        time_machine = find_time_machine()
        time_machine.travel(time_machine.escape_hatch.time.time()).start()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_begin_child)


# -- the replacement


def _places() -> Iterator[tuple[Any, str, object]]:
    """Every attribute to replace, except clocks: its owner, its name and its new value."""
    yield threading, "_allocate_lock", _allocate_lock
    yield threading.Thread, "start", _start_thread
    yield threading.Thread, "join", _join_thread
    yield queue, "SimpleQueue", queue._PySimpleQueue  # type: ignore[attr-defined]
    pools = sys.modules.get("concurrent.futures.thread")
    if pools is not None:
        pool = pools.ThreadPoolExecutor
        yield pool, "_adjust_thread_count", _see_idle_threads(pool._adjust_thread_count)
    yield subprocess.Popen, "_execute_child", _execute_child
    # Time also moves while the test waits for FluxInstance.run(), so let it use the functions that we replace.
    yield unpatched.subprocess, "run", subprocess.run
    yield waiting, "wait_for_input", _wait_for_input
    yield waiting, "before_request", _before_request
    yield waiting, "sleep", _sleep_between_attempts
    for name in ("SelectSelector", "PollSelector", "EpollSelector", "DevpollSelector", "KqueueSelector"):
        selector = getattr(selectors, name, None)
        if selector is not None:
            yield selector, "select", _make_select(selector.select)
    yield from zmq_places(_current, lambda: _before_request(""))


@contextmanager
def _replaced() -> Iterator[None]:
    before = [(owner, name, vars(owner).get(name), value) for owner, name, value in _places()]
    try:
        for owner, name, _, value in before:
            setattr(owner, name, value)
        yield
    finally:
        for owner, name, value, _ in before:
            if value is None:
                # The owner had only inherited the original attribute, so remove the replacement.
                delattr(owner, name)
            else:
                setattr(owner, name, value)


def find_time_machine() -> Any:  # noqa: ANN401 - a module
    """Import time-machine. Raises ImportError, which says how to install it."""
    try:
        import time_machine
    except ImportError:
        raise ImportError("clock.follow() needs time-machine: pip install 'pytest-flux[faults]'") from None
    return time_machine


@contextmanager
def leave() -> Iterator[None]:
    """Within a with statement, let this thread see and use real time, even if it follows the time of an instance."""
    if _current() is None:
        yield
        return
    time_machine = find_time_machine()
    with waiting.real_time, time_machine.travel(time_machine.escape_hatch.time.time()):
        yield


def follows(uri: str) -> bool:
    """Whether this thread uses the time of the instance at ``uri``."""
    thread = _current()
    return thread is not None and thread.follower.uri == uri


@contextmanager
def follow(flux: Flux, now: int) -> Iterator[Follower]:
    """Let this thread, and those that it starts, use the time of an instance.

    ``now`` is the present time of the instance, in microseconds since the epoch. ``flux`` is a connection that nobody
    else uses.
    """
    if _followers:
        raise RuntimeError("clock.follow(): this process follows the time of an instance already")
    with find_time_machine().travel(now // MICROSECONDS, tick=False) as traveller:

        def shift(passed: int) -> None:
            traveller.shift(timedelta(microseconds=passed))

        shift(now % MICROSECONDS)
        follower = Follower(flux, now, shift)
        follower.is_answered_late = flux.uri in _late
        follower.clocks = {name: read() for name, read in _originals.items() if name != "sleep"}
        follower.start()
        _clocks.enter()
        try:
            _clocks.replace()
            with _replaced():
                _followers.append(follower)
                _here.thread = follower.leader
                yield follower
        finally:
            _here.thread = None
            with suppress(ValueError):
                _followers.remove(follower)
            follower.stop()
            follower.remove(follower.leader)
            _clocks.leave()
