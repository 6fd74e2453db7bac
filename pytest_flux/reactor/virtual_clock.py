"""A clock that stands still until it is moved.

Time is an integer number of microseconds since the start, because ``advance(a); advance(b)`` must produce the same
event logs as ``advance(a + b)``, and sums of floats would differ in the last digit.

A move stops at every timer that is due, so each callback sees its own time. Periodic timers are the exception: a
skipped month would contain 1.3 million heartbeats, so only the last period of a move fires. For the same reason,
``due`` ignores periodic timers.

After ``run``, the clock advances at the speed of the system's monotonic clock. All brokers are on one host and share
that clock, so brokers with the same ``state`` agree to the microsecond.
"""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.reactor.clock import Clock, Timer, Timers
from pytest_flux.system.unpatched import time

MICROSECONDS = 1_000_000

_FOREVER = 1e15
"""More seconds than any test waits for, but few enough to calculate with."""


def _real_now() -> int:
    return time.monotonic_ns() // 1000


class VirtualClock(Clock):
    """A clock that stands still until it is moved.

    The argument ``start`` is the first time that the clock shows, in seconds since the epoch. The attribute ``start``
    is the same time in microseconds.
    """

    __slots__ = ("_base", "_goal", "_now", "_periodic", "on_change", "on_unattended_timer", "start")

    is_virtual = True

    def __init__(self, start: float) -> None:
        super().__init__()
        self.start = round(start * MICROSECONDS)
        self._now = 0
        self._goal = 0
        self._base: int | None = None
        self._periodic = Timers()
        self.on_unattended_timer: Callable[[Timer, float], None] | None = None
        """Carries out :meth:`expire_if_unattended`. Only the broker that moves the clock can do that."""
        self.on_change: Callable[[], None] | None = None
        """Called after :meth:`move`, :meth:`run` and :meth:`stop`."""

    def monotonic(self) -> float:
        """Seconds since the start."""
        return self._moment() / MICROSECONDS

    def time(self) -> float:
        """Seconds since the epoch."""
        return (self.start + self._moment()) / MICROSECONDS

    def _moment(self) -> int:
        if self._base is not None:
            # During the callback of a timer, the clock shows the time at which the timer was due. Otherwise time
            # passes with the system's clock.
            return self._now if self._now < self._goal else self._now + _real_now() - self._base
        return self._now

    # -- moving the clock

    @property
    def is_running(self) -> bool:
        """Whether time passes by itself, at the pace of the system's clock."""
        return self._base is not None

    @property
    def state(self) -> tuple[int, int | None]:
        """Microseconds since the start, and the real time at which the clock showed them (None if it is stopped).

        Pass both to :meth:`follow`.
        """
        return self._now if self._base is not None else self._goal, self._base

    def upcoming(self) -> int:
        """Microseconds since the start, once the timers of the present move have run."""
        return max(self._moment(), self._goal)

    def follow(self, moment: int, base: int | None) -> None:
        """Copy the state of another broker's clock.

        If the other clock has stopped and this clock still runs, this clock is set back: it kept running while the
        message was in transit.
        """
        if base is not None or self._base is not None:
            self._now = self._goal = moment
            self._base = base
        else:
            self.move(moment)

    def move(self, moment: int) -> None:
        """Move a stopped clock to a moment, in microseconds since the start. The loop then calls due timers."""
        self._goal = max(self._goal, moment)
        self.note_change()

    def run(self) -> None:
        """Let time pass at the pace of the system."""
        if self._base is None:
            self._now = self._goal
            self._base = _real_now()
            self.note_change()

    def stop(self) -> None:
        """Stop the clock."""
        if self._base is not None:
            self._now = self._goal = self._moment()
            self._base = None
            self.note_change()

    def note_change(self) -> None:
        """Call ``on_change``. Whoever sets ``start`` must do that too."""
        if self.on_change is not None:
            self.on_change()

    # -- timers

    def due(self) -> int | None:
        """The time of the first timer without a period, in microseconds since the start; None if there is none."""
        due = self._timers.due()
        return None if due is None else max(int(due), self._goal)

    def pending_timers(self) -> list[Timer]:
        """The pending timers without a period."""
        return self._timers.pending()

    def call_later(self, delay: float, callback: Callable[[], None]) -> Timer:
        """See Clock."""
        return self._timers.add(Timer(self._moment() + _length(delay), callback))

    def call_at(self, when: float, callback: Callable[[], None]) -> Timer:
        """See Clock. A running clock is read only once, so that brokers agree on the moment."""
        now = self._moment()
        delay = max(0.0, when - (self.start + now) / MICROSECONDS)
        return self._timers.add(Timer(now + _length(delay), callback))

    def expire_if_unattended(self, timer: Timer, delay: float) -> None:
        """See Clock."""
        if self.on_unattended_timer is not None:
            self.on_unattended_timer(timer, delay)

    def call_every(self, period: float, callback: Callable[[], object]) -> Timer:
        """See Clock."""
        # A period is at least a microsecond. With a period of 0, the timer would be due again and again at the same
        # moment, and time would never move on.
        length = max(_length(period), 1)
        return self._periodic.add(Timer(self._moment() + length, callback, length))

    def wait(self) -> float | None:
        """See Clock."""
        if self._now != self._goal:
            return 0.0
        dues = [due for due in (self._timers.due(), self._periodic.due()) if due is not None]
        if not dues:
            return None
        left = min(dues) - self._moment()
        return max(0.0, left / MICROSECONDS) if self._base is not None or left <= 0 else None

    def run_due(self, call: Callable[[Callable[[], object]], object]) -> bool:
        """See Clock."""
        self._reach()
        goal, has_run = self._goal, False
        if self._timers.earliest > goal and self._periodic.earliest > goal:
            self._now = self._goal
            return False
        while (timer := self._take(goal)) is not None:
            self._now = max(self._now, int(timer.when))
            callback = timer.callback
            if timer.period:
                timer.when += timer.period
                self._periodic.add(timer)
            else:
                timer.callback = None
            if callback is not None:
                has_run = True
                call(callback)
        self._now = self._goal
        return has_run

    def _reach(self) -> None:
        """Set the goal of a running clock to the present time. All timers up to the goal are due."""
        if self._base is not None:
            now = _real_now()
            self._goal = self._now + now - self._base
            self._base = now

    def _take(self, goal: int) -> Timer | None:
        """Remove and return the next timer that is due by ``goal``."""
        self._skip(goal)
        first, beat = self._timers.due(), self._periodic.due()
        if beat is not None and (first is None or beat < first):
            return self._periodic.take(goal)
        return self._timers.take(goal)

    def _skip(self, goal: int) -> None:
        """Move each periodic timer to the last moment up to ``goal`` at which it is due. Skip the earlier ones."""
        while (timer := self._periodic.first()) is not None and timer.when + timer.period <= goal:
            self._periodic.take(goal)
            timer.when += (goal - timer.when) // timer.period * timer.period
            self._periodic.add(timer)


def _length(seconds: float) -> int:
    return round(min(seconds, _FOREVER) * MICROSECONDS)
