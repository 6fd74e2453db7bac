"""Exit although a thread of a stalled test is still running. Python would wait for it without a timeout.

Python first joins its threads and then calls the exit handlers, which may join daemon threads too. A thread of ours
watches both steps, and makes the main thread leave its wait with a signal. So the handlers run once, and in the main
thread, as they expect. One that hangs is interrupted, so that the others can still save their data.

Before all that, pytest collects the garbage, and the destructor of a pool may join such a thread too. That wait is
only interrupted, so that pytest still finishes its report and its cleanup.
"""

from __future__ import annotations

import atexit
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, NoReturn

from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.plugin.features.stuck import location, waits
from pytest_flux.plugin.session import pytest_private
from pytest_flux.system import pipes
from pytest_flux.system.program_exit import flush_output
from pytest_flux.system.unpatched import _thread, os, signal, time

if TYPE_CHECKING:
    import pytest

_GRACE_PERIOD = 15.0
"""Seconds for the threads of stalled tests."""

_EXTRA_GRACE_PERIOD = 30.0
"""Further seconds for other threads. They may be doing useful work, but may also be waiting for the stuck ones."""

_HANDLER_TIMEOUT, _HANDLER_ATTEMPTS = 10.0, 3
"""The exit handlers are interrupted after these seconds, at most this many times."""

_POLL = 0.1


def guard_exit(owners: dict[threading.Thread, pytest.Item]) -> None:
    """Limit the time for which these threads, each with its test, can block the exit."""
    # Python has no public hook before its joins, and starts no thread during its exit.
    if register := getattr(threading, "_register_atexit", None):
        guard = _Guard(owners)
        with suppress(RuntimeError):
            _thread.start_new_thread(guard.watch, ())
            register(guard.begin)
            guard.take_signal()


class _Guard:
    def __init__(self, owners: dict[threading.Thread, pytest.Item]) -> None:
        self._owners = owners
        self._item = next(iter(owners.values()))
        self._main = threading.main_thread().ident or 0
        self._pool_shutdowns: list[Callable[[], object]] = list(getattr(threading, "_threading_atexits", ()))
        self._is_running = _thread.allocate_lock()
        self._is_running.acquire()
        self._has_begun = self._are_threads_joined = self._is_interrupting = False

    # -- in the main thread

    def take_signal(self) -> None:
        """Let our thread interrupt this one."""
        signal.signal(signal.SIGURG, self._leave_wait)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGURG])

    def begin(self) -> None:
        """Python is about to join its threads."""
        self._has_begun = True
        atexit.register(self._note_handlers)
        self._is_running.release()

    def _note_handlers(self) -> None:
        self._are_threads_joined = True

    def _leave_wait(self, *_: object) -> None:
        if not self._is_interrupting:
            return
        self._is_interrupting = False
        if self._are_threads_joined or not self._has_begun:
            raise RuntimeError("pytest-flux has interrupted this wait, because a stalled test blocks the exit")
        try:
            atexit._run_exitfuncs()
        finally:
            with suppress(OSError, ValueError):
                flush_output()
            self._exit()

    # -- in our thread

    def watch(self) -> None:
        """Wait for the exit, and end it if it hangs."""
        self._watch_session()
        time.sleep(_GRACE_PERIOD)
        while not self._is_hopeless():
            time.sleep(_POLL)
        _say(f"running the exit handlers, and exiting with status {self._status}")
        for _ in range(_HANDLER_ATTEMPTS):
            self._interrupt()
            time.sleep(_HANDLER_TIMEOUT)
        _say("the exit handlers have not finished in time")
        # A stuck thread may have the lock of a stream.
        with suppress(RuntimeError):
            _thread.start_new_thread(flush_output, ())
        time.sleep(1)
        self._exit()

    def _watch_session(self) -> None:
        blocked_since = time.monotonic()
        while not self._is_running.acquire(timeout=_POLL):
            if not (blockers := self._find_blockers()):
                blocked_since = time.monotonic()
            elif time.monotonic() - blocked_since >= _GRACE_PERIOD and not self._has_begun:
                self._report(blockers)
                self._interrupt()
                blocked_since = time.monotonic()

    def _interrupt(self) -> None:
        self._is_interrupting = True
        signal.pthread_kill(self._main, signal.SIGURG)

    def _is_hopeless(self) -> bool:
        if blockers := self._find_blockers():
            self._report(blockers)
            self._wait_for_other_threads()
        return bool(blockers and self._find_blockers())

    def _find_blockers(self) -> list[threading.Thread]:
        with paused_collector:
            joined = waits.for_threads_or_futures(self._main)
        is_joining = self._has_begun and not self._are_threads_joined
        return [
            each
            for each in threading.enumerate()
            if each in self._owners and (each in joined or (is_joining and not each.daemon))
        ]

    def _report(self, blockers: list[threading.Thread]) -> None:
        for thread in blockers:
            item = self._owners[thread]
            _say(
                f"thread {thread.name!r} of the stalled test {item.nodeid} blocks the exit after {_GRACE_PERIOD:g} s"
            )
            _say_where(item, thread)

    def _wait_for_other_threads(self) -> None:
        # Python shuts its kinds of pools down one after another, so the stuck one keeps the others alive.
        if not self._are_threads_joined:
            for shut_down in self._pool_shutdowns:
                with suppress(RuntimeError):
                    _thread.start_new_thread(shut_down, ())
        deadline = time.monotonic() + _EXTRA_GRACE_PERIOD
        while self._other_threads() and time.monotonic() < deadline:
            time.sleep(_POLL)
        for thread in self._other_threads():
            _say(f"thread {thread.name!r} has not finished within another {_EXTRA_GRACE_PERIOD:g} s either")
            _say_where(self._item, thread)

    def _other_threads(self) -> list[threading.Thread]:
        return [
            each
            for each in threading.enumerate()
            if not (each.daemon or each in self._owners or each.ident == self._main)
        ]

    @property
    def _status(self) -> int:
        return int(pytest_private.exit_status(self._item.session, default=1))

    def _exit(self) -> NoReturn:
        os._exit(self._status & 0xFF)


def _say(text: str) -> None:
    _write(f"pytest-flux: {text}\n")


def _say_where(item: pytest.Item, thread: threading.Thread) -> None:
    _write("".join(f"    {line}\n" for line in location.describe_thread(item, thread)))


def _write(text: str) -> None:
    with suppress(OSError):
        pipes.write(2, text.encode(errors="replace"))
