"""Recognize a polling loop by the lengths of its waits, and decide how long its next wait may be.

Python threads (``following/stretch.py``) and shell scripts (``embedded/broker/clock/polling.py``) share these rules.
Times are in microseconds, and ``limit`` is the duration of ``follow(stretch=DURATION)``, or 0.
"""

from __future__ import annotations

import math

from pytest_flux.clock import thresholds

_LONGEST = thresholds.LONGEST_STRETCH * 1_000_000

ROUNDING = 100
"""A timeout that is computed from a deadline varies in its last digits."""


def lengthen(length: float, quiet: float) -> float:
    """The length that a poll gets if nothing has happened for the time ``quiet``."""
    if quiet <= thresholds.EXACT_POLLS * length:
        return length
    return min(quiet // 10, max(_LONGEST, thresholds.SLOW_POLL_STRETCH * length))


def is_within(length: float, limit: int) -> bool:
    """Whether a wait is short enough to be lengthened."""
    return limit > 0 and length < limit + ROUNDING


class Loop:
    """The expired waits of one thread or script."""

    def __init__(self) -> None:
        # The latest unbroken series of short waits. It has a range of lengths, because many tools add random jitter.
        self._start = self._end = -math.inf
        self._shortest = self._longest = 0.0
        self._last_long_wait = 0.0

    def note_expiry(self, length: float, start: int, end: int, limit: int) -> bool:
        """Record a wait that has reached its deadline. Return whether it looks like a poll."""
        if not is_within(length, limit):
            previous, self._last_long_wait = self._last_long_wait, length
            return previous / 2 <= length <= previous * 2
        if start - self._end > limit:
            self._start, self._shortest, self._longest = start, length, length
        self._end, self._shortest, self._longest = end, min(self._shortest, length), max(self._longest, length)
        return True

    def stretch(self, length: float, now: int, last_event: float, limit: int) -> float:
        """The length that a new wait gets. It only grows if the wait continues the series."""
        is_repeated = now - self._end <= limit and self._shortest - ROUNDING < length < self._longest + ROUNDING
        if not is_repeated or not is_within(length, limit):
            return length
        return lengthen(length, now - max(last_event, self._start))
