"""One thread that waits for descriptors, timers, signals and children, and calls back.

Exceptions in callbacks
-----------------------

An exception in one callback must not end the others, because a broker has hundreds of clients and jobs on one
reactor. But it must not be ignored either, because whatever the callback served would hang. So each exception ends
only one thing:

* Without ``on_error``, the exception leaves ``run``, and so normally ends the program. That is right for programs
  that do only one thing, such as commands.
* With ``on_error``, the exception is passed to this function, and the reactor continues. If the callback is a
  method of an object that has a method ``broken``, this method is called, and ends what the object serves: a stream
  closes, a pipe reports its end. Without such an object, the descriptor is unregistered. ``on_error`` may call
  ``fail``, which makes ``run`` raise the exception after all. A broker does that for errors in its state machine
  (see Broker.report).
* Code that calls many callbacks in a loop (events to subscribers, commits to watchers) uses ``call``. Then the
  others are still called if one of them fails.

Fairness
--------

Each round of the loop calls back for every descriptor that is ready, so every client is served in every round. But
hundreds of programs may write without pause, and reading from all of them takes longer than a client should wait.
So their descriptors (``on_output``) are in a separate epoll, which the main one watches, and each round only reads
from a few of them, in turn.

Real time and instance time
---------------------------

``call_later`` uses real time: for sockets, processes and the clean-up. Timers of the instance belong to ``clock``
(see ``clock.py``). ``batch`` delays work in order to gather more of it. If the clock is virtual, all
effects of one moment must happen before time moves on. So the loop does batched work as soon as there is nothing else
to do. When the batched work is done, too, the loop calls ``on_idle``, because this process has nothing left to do at
this moment.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` would slow down `flux run`, and cost memory
import math
from collections import deque
from collections.abc import Callable

from pytest_flux.reactor.clock import Clock, Timer
from pytest_flux.system.optional_features import epoll
from pytest_flux.system.unpatched import os, select, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

Callback = Callable[[], None]
StatusCallback = Callable[[int], None]
ErrorCallback = Callable[[Exception, object], None]

# Do not import `selectors`: that would cost 0.1 MiB in each broker.
# poll and epoll have the same numbers for readable and writable. Both also report errors and hangups, which callbacks
# notice when they read or write.
_READ = select.POLLIN
_WRITE = select.POLLOUT
# Number of programs whose output is read in one round.
_OUTPUTS_AT_ONCE = 4
# Seconds. epoll has a longest timeout, so the loop wakes at least once an hour.
_MAX_TIMEOUT = 3600.0

SLOW = 0.1
"""Callbacks that run for more seconds than this are reported: everything else has to wait for them."""


def _broken(callback: object) -> Callback | None:
    """The method ``broken`` of a callback's owner, which closes the owner after an error; None if it has none."""
    broken: Callback | None = getattr(getattr(callback, "__self__", None), "broken", None)
    return broken


class Reactor:
    """An event loop. It calls the callbacks in the order in which their events occurred.

    ``clock`` is the clock of the instance. ``on_error`` gets an exception and the callback that raised it.
    ``on_slow`` is called after a callback that took more than ``SLOW`` seconds, as measured by ``stopwatch``. It gets
    the callback, its arguments, and the seconds.
    If the clock is virtual, ``on_idle`` is called once whenever the loop has nothing left to do.
    Code that fails to get a descriptor or a process passes the errno to ``note_errno``, which a broker replaces.
    """

    monotonic = staticmethod(time.monotonic)
    """Seconds of real time."""

    def __init__(self, clock: Clock | None = None) -> None:
        self.clock = Clock() if clock is None else clock
        self.on_idle: Callback | None = None
        self.on_error: ErrorCallback | None = None
        self.note_errno: Callable[[int | None], None] = lambda _: None
        self.on_slow: Callable[[object, tuple[object, ...], float], None] | None = None
        self.stopwatch: Callable[[], float] = time.monotonic
        self._poll: Any = (epoll or select.poll)()
        self._callbacks: dict[int, list[Callback | None]] = {}
        self._outputs: dict[int, Callback] = {}
        self._poll_outputs: Any = None
        self._real_clock = Clock()
        self._soon: deque[Callback] = deque()
        self._batched: deque[Timer] = deque()
        self._is_idle = True
        self._signals: dict[int, Callable[[int], None]] = {}
        self._children: dict[int, tuple[StatusCallback, StatusCallback | None]] = {}
        self._previous: dict[int, object] = {}
        self._wakeup: tuple[int, int] | None = None
        self._is_signalled = False
        self._running = False
        self._failure: Exception | None = None

    def run(self) -> None:
        """Run the loop until ``stop`` is called."""
        self._running = True
        while self._running:
            ready = self._wait(self._timeout())
            for fd, callbacks, events in ready:
                if self._is_signalled:
                    self._read_signals()
                for index, other in ((0, _WRITE), (1, _READ)):
                    callback = callbacks[index]
                    if events & ~other and callback is not None and not self.call(callback):
                        self._drop(fd, callbacks, callback)
            has_run = self._run_timers()
            if self._soon:
                has_run = True
                self._run_soon()
            if self.clock.is_virtual:
                self._note_idle(is_idle=not ready and not has_run)
        if self._failure is not None:
            failure, self._failure = self._failure, None
            raise failure

    def fail(self, error: Exception) -> None:
        """Let ``run`` raise ``error`` at the end of this round."""
        self._failure = error
        self._running = False

    def call(self, callback: Callable[..., object], *arguments: object) -> bool:
        """Call ``callback`` now. Return whether it succeeded; without ``on_error``, exceptions reach the caller."""
        if self.on_error is None:
            callback(*arguments)
            return True
        began = self.stopwatch()
        try:
            callback(*arguments)
        except Exception as error:  # noqa: BLE001 - the owner of the callback decides
            self.on_error(error, callback)
            broken = _broken(callback)
            if broken is not None and callback != broken:
                self.call(broken)
            return False
        spent = self.stopwatch() - began
        if spent > SLOW and self.on_slow is not None:
            self.on_slow(callback, arguments, spent)
        return True

    def _drop(self, fd: int, callbacks: list[Callback | None], callback: Callback) -> None:
        """Unregister a descriptor whose callback has failed, unless the callback's owner closes it."""
        if _broken(callback) is None and self._callbacks.get(fd) is callbacks:
            self.on_readable(fd, None)
            self.on_writable(fd, None)

    def _wait(self, timeout: float | None) -> list[tuple[int, list[Callback | None], int]]:
        """Wait, and return the callbacks of ready descriptors.

        If a callback is unregistered before its turn, None replaces it in the result.
        """
        if timeout:
            # Round up: a loop that wakes too early would spin until the timer is due. epoll takes seconds, poll
            # milliseconds.
            timeout = math.ceil(timeout * 1000)
            if epoll is not None:
                timeout /= 1000
        ready = self._poll.poll(timeout)
        if not ready:
            return []
        return [(fd, self._callbacks[fd], events) for fd, events in ready if fd in self._callbacks]

    def stop(self) -> None:
        """Let ``run`` return at the end of this round."""
        self._running = False

    def close(self) -> None:
        """Release our descriptors and signal handlers. Watched descriptors belong to others and stay open."""
        if self._wakeup is not None:
            _signal.set_wakeup_fd(-1)
            for signum, handler in self._previous.items():
                _signal.signal(signum, handler)
            for fd in self._wakeup:
                os.close(fd)
            self._wakeup = None
        if epoll is not None:
            self._poll.close()
        if self._poll_outputs is not None:
            self._poll_outputs.close()

    def _run_soon(self) -> None:
        for _ in range(len(self._soon)):
            self.call(self._soon.popleft())

    def _timeout(self) -> float | None:
        if self._soon or not self._is_idle:
            return 0
        left, wait = self._real_clock.wait(), self.clock.wait()
        if left is not None:
            wait = left if wait is None else min(wait, left)
        return None if wait is None else min(wait, _MAX_TIMEOUT)

    def _run_timers(self) -> bool:
        has_run = self.clock.run_due(self.call)
        return self._real_clock.run_due(self.call) or has_run

    def _note_idle(self, *, is_idle: bool) -> None:
        """If there is nothing else to do, run batched work. If there is no batched work, call ``on_idle``."""
        if not is_idle:
            self._is_idle = False
        elif self._batched:
            callback = self._batched.popleft().callback
            if callback is not None:
                self.call(callback)
        elif not self._is_idle:
            self._is_idle = True
            if self.on_idle is not None:
                self.call(self.on_idle)

    def stir(self) -> None:
        """Call ``on_idle`` again, even if nothing has happened since the last time."""
        self._is_idle = not self.clock.is_virtual

    def call_soon(self, callback: Callback) -> None:
        """Call back in the next round, after the callback that is running."""
        self._soon.append(callback)

    def call_later(self, delay: float, callback: Callback) -> Timer:
        """Call back after ``delay`` seconds of real time, unless the timer is cancelled."""
        return self._real_clock.call_later(delay, callback)

    def batch(self, delay: float, callback: Callback) -> Timer:
        """Call back after ``delay`` seconds, in order to gather work that can be done together.

        If time is virtual, call back as soon as there is nothing else to do. The timer can be cancelled.
        """
        if not self.clock.is_virtual:
            return self.call_later(delay, callback)
        timer = Timer(self.monotonic() + delay, callback)
        self._batched.append(timer)
        self._is_idle = False
        return timer

    def on_readable(self, fd: int, callback: Callback | None) -> None:
        """Call back whenever ``fd`` has data or has ended. A callback of None unregisters the descriptor."""
        self._watch(fd, 0, callback)

    def on_output(self, fd: int, callback: Callback | None) -> None:
        """As :meth:`on_readable`, for the output of programs. Many may write without pause, so they take turns."""
        if epoll is None:
            self.on_readable(fd, callback)
            return
        if self._poll_outputs is None:
            self._poll_outputs = epoll()
            self.on_readable(self._poll_outputs.fileno(), self._read_outputs)
        if callback is None:
            if self._outputs.pop(fd, None) is not None:
                self._poll_outputs.unregister(fd)
        else:
            if fd not in self._outputs:
                self._poll_outputs.register(fd, _READ)
            self._outputs[fd] = callback

    def _read_outputs(self) -> None:
        for fd, _ in self._poll_outputs.poll(0, _OUTPUTS_AT_ONCE):
            # Another callback in this loop may have unregistered this descriptor.
            callback = self._outputs.get(fd)
            if callback is not None and not self.call(callback) and _broken(callback) is None:
                self.on_output(fd, None)

    def on_writable(self, fd: int, callback: Callback | None) -> None:
        """Call back whenever ``fd`` accepts data. A callback of None unregisters the descriptor."""
        self._watch(fd, 1, callback)

    def _watch(self, fd: int, index: int, callback: Callback | None) -> None:
        callbacks = self._callbacks.get(fd)
        if callbacks is None:
            if callback is None:
                return
            callbacks = self._callbacks[fd] = [None, None]
        before = self._mask(callbacks)
        callbacks[index] = callback
        after = self._mask(callbacks)
        if not before:
            self._poll.register(fd, after)
        elif not after:
            del self._callbacks[fd]
            try:
                self._poll.unregister(fd)
            except OSError:
                # The descriptor was closed, which removes it from epoll.
                return
        elif after != before:
            self._poll.modify(fd, after)

    @staticmethod
    def _mask(callbacks: list[Callback | None]) -> int:
        return (_READ if callbacks[0] else 0) | (_WRITE if callbacks[1] else 0)

    def on_signal(self, signum: int, callback: Callable[[int], None]) -> None:
        """Call back, from the loop, when the process receives ``signum``. Main thread only.

        A signal other than SIGCHLD goes ahead of descriptors that are ready. Clients in our process group get the
        same signal, and their reaction to it must not overtake ours.
        """
        if self._wakeup is None:
            self._wakeup = os.pipe()
            for fd in self._wakeup:
                os.set_blocking(fd, False)
            self.on_readable(self._wakeup[0], self._read_signals)
            _signal.set_wakeup_fd(self._wakeup[1], warn_on_full_buffer=False)
        if signum not in self._previous:
            self._previous[signum] = _signal.signal(signum, self._note_signal)
        self._signals[signum] = callback

    def _note_signal(self, signum: int, _frame: object) -> None:
        if signum != _signal.SIGCHLD:
            self._is_signalled = True

    def _read_signals(self) -> None:
        assert self._wakeup is not None
        self._is_signalled = False
        try:
            received = os.read(self._wakeup[0], 4096)
        except BlockingIOError:
            return
        for signum in dict.fromkeys(received):
            callback = self._signals.get(signum)
            if callback is not None:
                self.call(callback, signum)

    def on_child(self, pid: int, ended: StatusCallback, stopped: StatusCallback | None = None) -> None:
        """Call ``ended`` with the wait status of a child of ours when it ends, ``stopped`` when it stops.

        Must be called in the same callback as the fork. Other children, such as orphans that we have adopted, are
        reaped silently.
        """
        self._children[pid] = (ended, stopped)
        if _signal.SIGCHLD not in self._signals:
            self.on_signal(_signal.SIGCHLD, lambda _: self.reap())
            self.call_soon(self.reap)

    def reap(self) -> None:
        """Collect every child that has changed state."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:
                return
            if pid == 0:
                return
            ended, stopped = self._children.get(pid, (None, None))
            if os.WIFSTOPPED(status):
                if stopped is not None:
                    self.call(stopped, status)
                continue
            self._children.pop(pid, None)
            if ended is not None:
                self.call(ended, status)
