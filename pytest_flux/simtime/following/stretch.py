"""Skip polls during which nothing can have happened.

A thread that polls ten times a second needs 400,000 polls for 12 hours. Such waits are lengthened while there are no
events, and get their own length back as soon as something happens. This applies to two kinds of waits:

* The idle polls of Flux's ``FluxExecutor``, always. They only look for jobs that a thread has queued, and every other
  wait counts as an event, so the tested code cannot tell the difference. An executor that is older than the block may
  have nothing to do with it, so its polls are no deadlines at all until it has work.
* With ``follow(stretch=True)``, all waits shorter than a second. They grow to a tenth of the time since the last
  event. Across processes each poll costs milliseconds, so a poll for input grows faster there: input ends it anyway.
"""

from __future__ import annotations

import math

from pytest_flux.simtime import thresholds
from pytest_flux.simtime.following.wait import MICROSECONDS, FollowedThread, Wait

EXECUTOR = "flux.job.executor"
"""The module of FluxExecutor's threads."""


_SHORT = thresholds.SHORT_WAIT * MICROSECONDS
_LONGEST = thresholds.LONGEST_STRETCH * MICROSECONDS
_LONGEST_IDLE = thresholds.LONGEST_IDLE_POLL * MICROSECONDS


class Stretcher:
    """Computes later deadlines for threads that poll. Times are in microseconds."""

    def __init__(self, now: int, *, stretches_all: bool) -> None:
        self.stretches_all = stretches_all
        self.is_shared = False
        self._last_event = now
        self._events = 0

    def note_event(self, now: int) -> None:
        """Record that something has happened for which a thread may be polling."""
        self._last_event = now
        self._events += 1

    def note_wait(self, thread: FollowedThread, wait: Wait, now: int, *, is_idle_poll: bool) -> None:
        """Record that a thread starts to wait."""
        length, quiet = wait.deadline - now, now - self._last_event
        is_repeated = abs(length - thread.last_length) < 100 and thread.last_deadline <= now
        thread.silent_polls = thread.silent_polls + 1 if is_repeated else 0
        thread.last_length, thread.last_deadline = length, wait.deadline
        was_idle_poll, thread.was_idle_poll = thread.was_idle_poll, is_idle_poll
        if is_idle_poll:
            wait.has_work = thread.has_work
        if is_idle_poll and was_idle_poll:
            wait.stretched, wait.events = max(wait.deadline, now + min(quiet, _LONGEST_IDLE)), self._events
        elif is_idle_poll or not self.stretches_all:
            self.note_event(now)
        elif (
            length < _SHORT
            and self.is_shared
            and wait.descriptors
            and thread.silent_polls > thresholds.EXACT_INPUT_POLLS
        ):
            longer = length * 4 ** min(thread.silent_polls - thresholds.EXACT_INPUT_POLLS, 16)
            wait.stretched, wait.events = now + min(longer, _LONGEST), self._events
        elif length < _SHORT:
            if quiet > thresholds.EXACT_POLLS * length:
                wait.stretched, wait.events = max(wait.deadline, now + min(quiet // 10, _LONGEST)), self._events
        elif length != math.inf or not thread.asked:
            # Before this wait, the thread may have done something for which another thread polls. But if it waits as
            # long as last time, it is only polling too.
            if length == math.inf or length != thread.last_long_wait:
                self.note_event(now)
            thread.last_long_wait = length

    def deadline_of(self, wait: Wait) -> float:
        """When to end a wait."""
        if wait.has_work is not None and not wait.has_work():
            return math.inf
        return wait.stretched if wait.events == self._events else wait.deadline
