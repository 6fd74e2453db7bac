"""The monotonic clocks of a process that follows, or has followed, the clock of an instance.

They never go back. Code may keep a deadline that it has computed in virtual time, hours ahead of the system's clock.
So afterwards a clock runs at real speed but keeps its *lead*, for the rest of the process. A clock that was never
read in virtual time gets no lead, so that it can measure how long the block really took.
"""

from __future__ import annotations

from collections.abc import Iterable

from pytest_flux.clock.following.wait import MICROSECONDS
from pytest_flux.system.unpatched import time

CLOCKS = ("monotonic", "perf_counter")

ELAPSED_UNIT = 1 / 128
"""The precision of the origin of ``os.times().elapsed``. A power of two keeps the length of a sleep exact."""

_TICKS = 1 << 24
"""Ticks per second. Floats represent whole ticks exactly for 17 years."""

_EXACT = 1_953_125
"""The smallest number of nanoseconds that is a whole number of ticks."""


class ContinuedClocks:
    """The clocks outside virtual time. This has the methods of the module ``time`` that Flux's bindings use."""

    def __init__(self) -> None:
        self.leads = dict.fromkeys(CLOCKS, 0)
        """Nanoseconds by which each clock is ahead of the system's."""

    elapsed_lead = 0.0
    """The seconds by which ``os.times().elapsed`` is ahead. Only ``processes=True`` makes it virtual."""

    date_offset: int | None = None
    """In a task that has outlived the block: the nanoseconds from ``monotonic_ns()`` to the instance's date.

    A leap to the real date would end its loops early, and so change the result of its job.
    """

    def time_ns(self) -> int:
        """As ``time.time_ns()``."""
        return time.time_ns() if self.date_offset is None else self.monotonic_ns() + self.date_offset

    def monotonic_ns(self) -> int:
        """As ``time.monotonic_ns()``."""
        return time.monotonic_ns() + self.leads["monotonic"]

    def monotonic(self) -> float:
        """As ``time.monotonic()``."""
        return self.monotonic_ns() / 1e9

    def time(self) -> float:
        """As ``time.time()``."""
        return self.time_ns() / 1e9

    def sleep(self, seconds: float, /) -> None:
        """As ``time.sleep()``."""
        time.sleep(seconds)


continued = ContinuedClocks()


class MonotonicClocks:
    """The clocks in virtual time. They show ``start`` nanoseconds at the time ``now``, in microseconds.

    If we added virtual seconds to the real uptime as floats, the rounding would differ from run to run, and a sleep
    could measure less than its length. So the clocks count whole ticks, and each move is rounded up to a tick.
    """

    def __init__(self, start: int, now: int) -> None:
        self._nanoseconds, self._ticks, self._seen = start, -(-start * _TICKS // 1_000_000_000), now
        base = continued.leads["monotonic"]
        self.offsets = {name: -((base - lead) // _EXACT) * _EXACT for name, lead in continued.leads.items()}
        """Nanoseconds to add for each clock, so that it continues from its own lead."""
        self.remembered: set[str] = set()
        """The clocks whose values some code may keep."""

    def tick(self) -> None:
        """Move the clocks by the smallest amount.

        multiprocessing and others poll until the clock is *later* than their deadline, even with a timeout of 0.
        """
        self._ticks += 1
        self._nanoseconds += 1

    def seconds(self, now: int) -> float:
        """The value of ``time.monotonic()`` at the time ``now``."""
        if now > self._seen:
            passed, self._seen = now - self._seen, now
            self._ticks += -(-passed * _TICKS // MICROSECONDS)
            self._nanoseconds += passed * 1000
        return self._ticks / _TICKS

    def nanoseconds(self, now: int) -> int:
        """The value of ``time.monotonic_ns()`` at the time ``now``."""
        self.seconds(now)
        return self._nanoseconds

    def release(self, now: int, real: int, clocks: Iterable[str] = CLOCKS) -> None:
        """Let ``clocks`` continue from the time ``now``, at which the system's clock showed ``real`` nanoseconds."""
        # The margin covers the rounding of floats.
        last = max(int(self.seconds(now) * 1e9) + 1000, self._nanoseconds)
        for name in clocks:
            continued.leads[name] = max(continued.leads[name], last + self.offsets[name] - real)
