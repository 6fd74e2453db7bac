"""Skip polls during which nothing can have happened.

A thread that polls ten times a second needs 400,000 polls for 12 hours. Such waits are lengthened while there are no
events, and get their own length back as soon as something happens. This applies to three kinds of waits:

* The idle polls of Flux's ``FluxExecutor``, always. They only look for jobs that a thread has queued, and every other
  wait resets them, so the tested code cannot tell the difference. An executor that is older than the block may
  have nothing to do with it, so its polls are no deadlines at all until it has work.
* With ``follow(stretch=True)``, all waits shorter than a second. They grow to a tenth of the time since the last
  event. Across processes each poll costs milliseconds, so a poll for input grows faster there: input ends it anyway.
* With ``follow(stretch=DURATION)``, repeated waits of up to that length (``clock/loops.py``).

The last two end in time for the other timers of an event loop (``event_loops.py``).

A *local* event concerns this process, as when one thread wakes another. A *shared* event concerns all processes, as
when a job changes; rank 0 keeps the time of the last one (``embedded/broker/clock/polling.py``).
"""

from __future__ import annotations

import itertools
import math

from pytest_flux.clock import loops, thresholds
from pytest_flux.clock.following.event_loops import until_timeout
from pytest_flux.clock.following.wait import MICROSECONDS, FollowedThread, Wait

EXECUTOR = "flux.job.executor"
"""The module of FluxExecutor's threads."""


_SHORT = thresholds.SHORT_WAIT * MICROSECONDS
_LONGEST = thresholds.LONGEST_STRETCH * MICROSECONDS
_LONGEST_IDLE = thresholds.LONGEST_IDLE_POLL * MICROSECONDS


class Stretcher:
    """Computes later deadlines for threads that poll.

    Times are in microseconds, and ``shared_event`` is the time of the last shared event.
    """

    def __init__(self, now: int, *, stretches_all: bool) -> None:
        self.stretches_all = stretches_all
        self.limit = 0
        """The duration of ``stretch=DURATION``; 0 for True and False."""
        self.is_shared = False
        self._numbers = itertools.count(1)
        # The number and the time of the last local event, and of the last reason to reset idle polls.
        self._events, self._last_event = 0, now
        self._activities, self._last_activity = 0, now
        # When a poll last expired, with the number and the time of the event before that.
        self._last_poll: tuple[float, int, int] = (-math.inf, 0, now)
        self._command_at = -math.inf

    def note_activity(self, now: int) -> None:
        """Record that an executor may have got work."""
        self._activities, self._last_activity = next(self._numbers), now

    def note_event(self, now: int) -> None:
        """Record that something has happened for which a thread may be polling."""
        self.note_activity(now)
        if now != self._command_at:
            self._events, self._last_event = next(self._numbers), now

    def note_command(self, now: int) -> None:
        """Record that this process runs a program. If a polling loop does so, this instant has no local events.

        Running ``flux jobs`` involves waits and, with asyncio or a pool, other threads, which all look like events.
        If the command changes the instance, rank 0 reports a shared event.
        """
        polled_at, events, last_event = self._last_poll
        if polled_at == now:
            self._command_at, self._events, self._last_event = now, events, last_event

    def note_wait(
        self, thread: FollowedThread, wait: Wait, now: int, shared_event: float = -math.inf, *, is_idle_poll: bool
    ) -> None:
        """Record that a thread starts to wait."""
        length = wait.deadline - now
        wait.start, wait.length, wait.is_idle_poll = now, length, is_idle_poll
        is_repeated = abs(length - thread.last_length) < 100 and thread.last_deadline <= now
        thread.silent_polls = thread.silent_polls + 1 if is_repeated else 0
        thread.last_length, thread.last_deadline = length, wait.deadline
        was_idle_poll, thread.was_idle_poll = thread.was_idle_poll, is_idle_poll
        if is_idle_poll:
            wait.has_work = thread.has_work
        if is_idle_poll and was_idle_poll:
            longer = min(now - self._last_activity, _LONGEST_IDLE)
            wait.stretched, wait.events = now + max(length, longer), self._activities
        elif is_idle_poll or not self.stretches_all:
            self.note_event(now)
        else:
            self.note_activity(now)
            longest = length if length == math.inf else until_timeout(length, self._is_short)
            if self._is_short(length):
                stretched = min(self._stretch(thread, wait, now, shared_event), longest)
                wait.stretched = now + (math.ceil(stretched) if stretched > length + loops.ROUNDING else length)
                wait.events, wait.shared_event = self._events, shared_event
            else:
                self._note_long_wait(thread, length, now)

    def _is_short(self, length: float) -> bool:
        return loops.is_within(length, self.limit) if self.limit else length < _SHORT

    def _stretch(self, thread: FollowedThread, wait: Wait, now: int, shared_event: float) -> float:
        length, last_event = wait.length, max(self._last_event, shared_event)
        further_polls = thread.silent_polls - thresholds.EXACT_INPUT_POLLS
        # Shared events are known only by their time, so a second one at this instant would go unnoticed.
        if length < _SHORT and self.is_shared and wait.descriptors and further_polls > 0 and shared_event < now:
            return min(length * 4.0 ** min(further_polls, 16), _LONGEST)
        if self.limit:
            return thread.loop.stretch(length, now, last_event, self.limit)
        return loops.lengthen(length, now - last_event)

    def _note_long_wait(self, thread: FollowedThread, length: float, now: int) -> None:
        # Before this wait, the thread may have done something for which another thread polls. But if it waits as
        # long as last time, it is only polling too.
        if length != math.inf or not thread.asked:
            if length == math.inf or length != thread.last_long_wait:
                self.note_event(now)
            thread.last_long_wait = length

    def note_end(self, thread: FollowedThread, wait: Wait, now: int) -> bool:
        """Record that a wait is over. Return whether that is a shared event, as the end of a task's long sleep is."""
        if now < wait.start + wait.length or wait.is_idle_poll:
            return False
        is_of_loop = self.limit and thread.loop.note_expiry(wait.length, wait.start, now, self.limit)
        if is_of_loop or self._is_short(wait.length):
            self._last_poll = now, self._events, self._last_event
            return False
        return bool(self.limit)

    def deadline_of(self, wait: Wait, shared_event: float = -math.inf) -> float:
        """When to end a wait."""
        if not wait.is_idle_poll:
            is_quiet = wait.events == self._events and wait.shared_event == shared_event
            return wait.stretched if is_quiet else wait.deadline
        if wait.has_work is not None and not wait.has_work():
            return math.inf
        return wait.stretched if wait.events == self._activities else wait.deadline
