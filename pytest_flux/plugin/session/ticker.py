"""The thread that calls the watches of running tests.

One thread serves a series of tests, so a short test only pays for an entry in a list. It comes from ``_thread``,
which hides it from ``follow()`` and from tests that count their threads. Python warns if a process with a second
thread forks, so the thread ends before a fork and starts again afterwards.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress

from pytest_flux.client import waiting
from pytest_flux.system.unpatched import _thread, os, signal, time

_TICK = 0.2
_LONGEST_STOP = 2.0


class Ticker:
    """Calls functions a few times per real second, for as long as there are any."""

    def __init__(self) -> None:
        self._reset()
        os.register_at_fork(before=self.stop, after_in_parent=self._start_after_fork, after_in_child=self._reset)

    def _reset(self) -> None:
        self._functions: list[Callable[[], None]] = []
        self._lock = _thread.RLock()
        # While there is a thread, this is the lock whose release ends it.
        self._running: _thread.LockType | None = None
        self._native_id: int | None = 0

    def add(self, function: Callable[[], None]) -> None:
        """Start calling a function, which must handle its own errors."""
        self._functions.append(function)
        self._start()

    def remove(self, function: Callable[[], None]) -> None:
        """Stop calling a function. A call may still be in progress."""
        # A forked process has forgotten the functions of its parent.
        with suppress(ValueError):
            self._functions.remove(function)

    def stop(self) -> None:
        """End the thread, and wait until the OS no longer counts it."""
        with self._lock:
            running, self._running = self._running, None
        if running is None:
            return
        running.release()
        deadline = time.monotonic() + _LONGEST_STOP
        while self._has_thread() and time.monotonic() < deadline:
            time.sleep(0.0001)

    def _has_thread(self) -> bool:
        return self._native_id is None or os.path.exists(f"/proc/self/task/{self._native_id}")

    def _start(self) -> None:
        # Tests must also run where no thread can start.
        with self._lock, suppress(RuntimeError):
            if self._functions and self._running is None:
                running, self._native_id = _thread.allocate_lock(), None
                running.acquire()
                # The thread inherits the mask. Signals must reach the threads of the test.
                mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
                try:
                    _thread.start_new_thread(self._run, (running,))
                finally:
                    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
                self._running = running

    def _run(self, running: _thread.LockType) -> None:
        self._native_id = _thread.get_native_id()
        with waiting.real_time:
            while not running.acquire(timeout=_TICK):
                with self._lock:
                    if not self._functions and self._running is running:
                        self._running = None
                        return
                for function in self._functions[:]:
                    function()

    def _start_after_fork(self) -> None:
        """Some versions of Python count the threads after this handler, so wait until ``fork()`` has returned."""
        caller = sys._getframe().f_back
        if not self._functions or caller is None or sys.getprofile() is not None:
            self._start()
            return
        instruction = caller.f_lasti

        def start_after_return(*_: object) -> None:
            if caller.f_lasti != instruction:
                sys.setprofile(None)
                self._start()

        sys.setprofile(start_after_return)


ticker = Ticker()
