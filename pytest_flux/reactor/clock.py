"""The time of an instance, for all of its parts that run on one reactor.

There are two kinds of time, and each timer in a broker belongs to one of them:

*Instance time* is the time that users of Flux see: when a job was submitted, how long it may run, when a node was
drained. This module provides it as ``reactor.clock``, with ``reactor.clock.call_later`` and ``call_every``. A test
may stop and move it (:mod:`pytest_flux.reactor.virtual_clock`).

*Real time* is for the machine: sockets that do not answer, processes that do not end, the clean-up at the end. Moving
the clock must not make a healthy neighbour look dead, and a stopped clock must not make a dead neighbour look alive.
Real time is ``reactor.call_later``, measured by ``reactor.monotonic``. ``reactor.batch``, which delays work in order
to gather more of it, also uses real time, but instance time never moves before such work is done.

No other module calls the functions of the module ``time``. There is one exception: the deadlines of blocking socket
calls, because the kernel measures their time.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable
from itertools import count

from pytest_flux.system.unpatched import time


class Timer:
    """A callback that is due at a certain time, unless it is cancelled. With a ``period`` it is called repeatedly."""

    __slots__ = ("callback", "period", "userid", "when")

    def __init__(self, when: float, callback: Callable[[], object], period: float = 0.0) -> None:
        self.when = when
        self.callback: Callable[[], object] | None = callback
        self.period = period
        self.userid: int | None = None
        """The owner of the job that this timer changes; USERID_UNKNOWN if it may change any job that is waiting."""

    def cancel(self) -> None:
        """Forget the callback. This does nothing if the callback has already run."""
        self.callback = None


class Timers:
    """Timers, sorted by the time at which they are due, then by the order in which they were added."""

    __slots__ = ("_heap", "_order")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Timer]] = []
        self._order = count()

    def __bool__(self) -> bool:
        """Whether there is any timer, cancelled or not."""
        return bool(self._heap)

    def pending(self) -> list[Timer]:
        """The timers that are not cancelled, in no particular order."""
        return [timer for _, _, timer in self._heap if timer.callback is not None]

    def add(self, timer: Timer) -> Timer:
        """Add a new timer, or put back one that :meth:`take` has removed."""
        heapq.heappush(self._heap, (timer.when, next(self._order), timer))
        return timer

    @property
    def earliest(self) -> float:
        """The time at which the first timer is due, even if it is cancelled: a cheap lower bound for :meth:`due`."""
        return self._heap[0][0] if self._heap else math.inf

    def first(self) -> Timer | None:
        """The timer that is due first; None if there is none."""
        heap = self._heap
        while heap and heap[0][2].callback is None:
            heapq.heappop(heap)
        return heap[0][2] if heap else None

    def due(self) -> float | None:
        """The time at which the first timer is due; None if there is none."""
        timer = self.first()
        return None if timer is None else timer.when

    def take(self, now: float) -> Timer | None:
        """Remove and return the first timer if it is due by ``now``."""
        if not self._heap or self._heap[0][0] > now:
            return None
        due = self.due()
        return heapq.heappop(self._heap)[2] if due is not None and due <= now else None


class Clock:
    """An instance's clock that shows the time of the system."""

    __slots__ = ("_timers",)

    is_virtual = False
    """Whether time can stop and jump."""

    def __init__(self) -> None:
        self._timers = Timers()

    monotonic: Callable[[], float] = staticmethod(time.monotonic)
    """Seconds since an arbitrary moment; never goes back. Timers and durations are measured in it."""

    time: Callable[[], float] = staticmethod(time.time)
    """Seconds since the epoch, as in event logs and job attributes."""

    def call_later(self, delay: float, callback: Callable[[], None]) -> Timer:
        """Call back after ``delay`` seconds of instance time, unless the timer is cancelled."""
        return self._timers.add(Timer(self.monotonic() + delay, callback))

    def call_at(self, when: float, callback: Callable[[], None]) -> Timer:
        """Call back at ``when``, in seconds since the epoch, or as soon as possible if that has passed."""
        return self.call_later(max(0.0, when - self.time()), callback)

    def expire_if_unattended(self, timer: Timer, delay: float) -> None:
        """Run a timer early if nobody has tried to move the clock for ``delay`` real seconds."""

    def call_every(self, period: float, callback: Callable[[], object]) -> Timer:
        """Call back every ``period`` seconds (more than 0), until the timer is cancelled.

        This is for periodic work, such as the heartbeat. If several periods have passed since the last call, the
        callback runs only once.
        """
        return self._timers.add(Timer(self.monotonic() + period, callback, period))

    def wait(self) -> float | None:
        """Seconds of real time until the first timer is due, unless the clock is moved; None if there is no timer."""
        if not self._timers:
            return None
        due = self._timers.due()
        return None if due is None else max(0.0, due - self.monotonic())

    def run_due(self, call: Callable[[Callable[[], object]], object]) -> bool:
        """Call ``call`` with each callback that is due, in order. Return whether there were any."""
        timers = self._timers
        if not timers:
            return False
        now, has_run = self.monotonic(), False
        while (timer := timers.take(now)) is not None:
            has_run = True
            callback = timer.callback
            if timer.period:
                timer.when = now + timer.period
                timers.add(timer)
            else:
                timer.callback = None
            if callback is not None:
                call(callback)
        return has_run
