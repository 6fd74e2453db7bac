"""Keep the time of the last event for which a loop may be polling, and lengthen the sleeps of shell loops.

Only rank 0 can tell ``flux jobs`` from ``flux cancel``, or the ``sleep`` of a polling script from the end of a job.
An event is a job event, a request that changes the instance, or the expiry of a timer that is not a poll. Python
processes add their own events, and learn of ours, through ``clock.look`` (``clock/following/stretch.py``).
"""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.clock.loops import Loop
from pytest_flux.reactor.virtual_clock import MICROSECONDS, VirtualClock
from pytest_flux.system.process_table import parent_of

_CHANGING = frozenset(
    {
        *("attr.set", "config.load", "config.reload", "event.publish", "kvs.commit"),
        *("job-manager.queue-enable", "job-manager.queue-start", "resource.drain", "resource.undrain"),
    }
)
"""The requests that change the instance without causing a job event."""

_MOST_SCRIPTS = 10_000


class Pause:
    """The timer of one ``sleep`` command. Times are in microseconds since the start of the clock."""

    def __init__(self, clock: VirtualClock, length: int, stretched: float, expire: Callable[[], None]) -> None:
        self._clock = clock
        self._expire = expire
        self._deadline = round(clock.monotonic() * MICROSECONDS) + length
        self.timer = clock.call_later(stretched / MICROSECONDS, expire)

    def restore(self) -> None:
        """Give the sleep its own length back. If that has passed, it is due now."""
        if self.timer.callback is not None:
            self.timer.cancel()
            left = self._deadline / MICROSECONDS - self._clock.monotonic()
            self.timer = self._clock.call_later(max(left, 0.0), self._expire)

    def cancel(self) -> None:
        """Cancel the timer."""
        self.timer.cancel()


class Polling:
    """The events and the shell loops of an instance. Times are in microseconds since the start of the clock."""

    def __init__(self, clock: VirtualClock, count_job_events: Callable[[], int]) -> None:
        self.last_event = 0
        # The id of the script whose poll has expired since time last moved, or 0, and the length of that poll.
        self._poller = self._poll_length = 0
        self._has_stretched = False
        self._clock = clock
        self._count_job_events = count_job_events
        self._job_events = 0
        self._limits: dict[object, int] = {}
        self._loops: dict[int, Loop] = {}
        self._stretched: dict[int, Pause] = {}
        # Whether time has moved to a timer that has not turned out to be that of a poll.
        self._has_reached_timer = False

    @property
    def _now(self) -> int:
        return round(self._clock.monotonic() * MICROSECONDS)

    @property
    def _limit(self) -> int:
        """That of the innermost block."""
        return next(reversed(self._limits.values()), 0)

    def begin_stretching(self, block: object, limit: int) -> None:
        """Lengthen repeated sleeps of up to ``limit``, until ``block`` is passed to :meth:`end_stretching`."""
        self._limits[block] = limit

    def end_stretching(self, block: object) -> None:
        """Undo :meth:`begin_stretching`."""
        del self._limits[block]
        self.note_event()

    def note_event(self) -> None:
        """Record an event at the present time."""
        self.last_event = max(self.last_event, self._now)
        while self._stretched:
            self._stretched.popitem()[1].restore()

    def note_event_of_client(self, moment: int) -> None:
        """Record the last event that the driver knows of. Its time may be ahead of ours."""
        if moment > self.last_event:
            self.note_event()
            self.last_event = moment

    def note_request(self, topic: str) -> None:
        """Record the request of a client."""
        if topic in _CHANGING:
            self.note_event()

    def note_move(self, *, is_to_timer: bool) -> None:
        """Record that time is about to move."""
        self._has_reached_timer, self._poller = is_to_timer, 0

    def collect_events(self) -> None:
        """Called when all brokers are idle, before the next deadline is chosen."""
        job_events = self._count_job_events()
        if self._has_reached_timer or job_events != self._job_events:
            self._has_reached_timer, self._job_events = False, job_events
            self.note_event()

    def take_news(self) -> dict[str, int]:
        """What the driver learns about shell loops from a look. It learns of each stretched sleep once."""
        has_stretched, self._has_stretched = self._has_stretched, False
        return {"script": self._poller, "length": self._poll_length, "has_stretched": has_stretched}

    def pause(self, pid: int, seconds: float, then: Callable[[], None]) -> Pause:
        """Start the timer of the ``sleep`` command ``pid``. The sleeps of one parent process form a loop."""
        if len(self._loops) > _MOST_SCRIPTS:
            self._loops.clear()
        script, start, length = parent_of(pid), self._now, round(seconds * MICROSECONDS)
        loop = self._loops.setdefault(script, Loop())

        def expire() -> None:
            self._stretched.pop(pid, None)
            self._has_stretched |= stretched > length and self._now > start + length
            if loop.note_expiry(length, start, self._now, self._limit):
                self._has_reached_timer, self._poller, self._poll_length = False, script, length
            else:
                self.note_event()
            then()

        stretched = loop.stretch(length, start, self.last_event, self._limit)
        pause = Pause(self._clock, length, stretched, expire)
        if stretched > length:
            self._stretched[pid] = pause
        return pause
