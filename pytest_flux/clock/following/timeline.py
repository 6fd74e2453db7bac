"""The time of one process that follows the clock of an instance, and the deadlines of its threads.

**Followed threads** are the thread that starts to follow, the threads that followed threads start, and some earlier
ones (``earlier_threads.py``). The patches replace their waits (``follower.py``), so we know which of them are
waiting, and until when. A thread counts as running from the moment it is woken, not from when the OS schedules it,
because time could otherwise move in between.

**Local jumps.** A process that is woken while everything else is idle is told when anything else is next due. Up to
that moment it moves time by itself, until it does something that others may notice. The instance catches up before
that. So a wait in a polling loop costs microseconds.

**No locks.** The garbage collector can run a finalizer, and Python a signal handler, at any call of ours, and
these may wait for other threads. A lock that we held at that moment would stop those threads forever. Instead, each
wait is an object of its own, and ``changes`` counts all changes: a decision is only carried out if the count is the
same as before the decision.
"""

from __future__ import annotations

import math

from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following.file_times import FileTimes
from pytest_flux.clock.following.monotonic import MonotonicClocks
from pytest_flux.clock.following.removal_guard import RemovalGuard
from pytest_flux.clock.following.stretch import Stretcher
from pytest_flux.clock.following.wait import MICROSECONDS, FollowedThread, Wait


class Timeline:
    """The followed threads of this process. Times are in microseconds since the epoch."""

    def __init__(self, now: int, monotonic: int, *, stretch: bool) -> None:
        self.board: shared.Board | None = None
        """None unless other processes follow the clock, too."""
        self.file_times: FileTimes | None = None
        self.removal_guard: RemovalGuard | None = None
        self.monotonic = MonotonicClocks(monotonic, now)
        self.threads: list[FollowedThread] = []
        self.changes = 0
        self._now = self._shared_event = now
        self._stretcher = Stretcher(now, stretches_all=stretch)
        self.leader = FollowedThread()
        self.leader.attach()
        self.threads.append(self.leader)

    def _use_board(self, board: shared.Board | None) -> None:
        self._now, self._shared_event = self.now, self.shared_event
        self.board, self._stretcher.is_shared = board, board is not None
        if board is None:
            self.file_times = self.removal_guard = None
        else:
            self.file_times = FileTimes(board.directory)
            self.removal_guard = RemovalGuard(board.directory, self.file_times)

    # -- what the test and its children do differently

    def _local_limit(self) -> float:
        """The time before which this process may move time by itself."""
        raise NotImplementedError

    def end_local_jumps(self) -> None:
        """Do not move time locally until that is allowed again."""
        raise NotImplementedError

    def _announce_change(self) -> None:
        """Tell the clock's driver that a thread has started or stopped waiting."""
        raise NotImplementedError

    def _is_passive(self, thread: FollowedThread) -> bool:
        """Whether a thread that is not in one of our waits cannot continue by itself."""
        return False

    # -- time

    @property
    def now(self) -> int:
        """The current time."""
        if (board := self.board) is None:
            return self._now
        fields = board.fields
        return max(fields[shared.NOW], fields[shared.AHEAD])

    def after(self, seconds: float | None) -> float:
        """The time in ``seconds`` from now, rounded up to a microsecond. Infinite for None."""
        if seconds is None or seconds == math.inf:
            return math.inf
        # Ignore the rounding error in `deadline - time.monotonic()`, which depends on the uptime of the machine.
        return self.now + (max(math.ceil(seconds * MICROSECONDS - 0.02), 1) if seconds > 0 else 0)

    def restamp_files(self) -> None:
        """Called before a program that reads real file times may run at a new time."""
        if self.file_times is not None:
            self.file_times.restamp(self.now * 1000)

    # -- threads

    def add(self) -> FollowedThread:
        """Follow a new thread, which counts as running."""
        thread = FollowedThread()
        self.threads.append(thread)
        self.note_event()
        return thread

    def remove(self, thread: FollowedThread) -> None:
        """Forget a thread that is about to exit."""
        self.threads.remove(thread)
        self.note_event()
        thread.close()

    def open_waits(self) -> list[Wait]:
        """The waits that block threads, in the order in which the threads were started."""
        return [wait for thread in self.threads[:] if (wait := thread.wait) is not None and not wait.is_over]

    def deadline_of(self, wait: Wait) -> float:
        """When a wait ends, which is later than its own deadline if it has been stretched."""
        return self._stretcher.deadline_of(wait, self.shared_event)

    def next_deadline(self) -> float:
        """When the first thread is due."""
        return min(map(self.deadline_of, self.open_waits()), default=math.inf)

    def note_event(self) -> None:
        """Record that something has happened for which a thread may be polling."""
        self._stretcher.note_event(self.now)
        self.note_change()

    @property
    def shared_event(self) -> int:
        """The time of the last event that concerns the polling loops of all processes (``stretch.py``)."""
        return self._shared_event if (board := self.board) is None else board.fields[shared.EVENT]

    def _see_shared_event(self, moment: int) -> None:
        if moment > self.shared_event:
            self._shared_event = moment
            if (board := self.board) is not None:
                board.fields[shared.EVENT] = moment

    def share_event(self) -> None:
        """Record such an event. The next look passes it on to rank 0."""
        self._see_shared_event(self.now)
        self.end_local_jumps()

    def note_change(self) -> None:
        """Record that the state of a thread has changed."""
        self.changes += 1
        self._announce_change()

    def wake(self, wait: Wait) -> None:
        """End a wait."""
        self.changes += 1
        wait.end()
        self.note_change()

    def wake_next(self, wait: Wait) -> None:
        """End a wait as soon as all threads are waiting."""
        wait.deadline, wait.events, wait.is_released = self.now, -1, True
        self.note_change()

    def wake_due(self, most: int | None) -> bool:
        """End the first waits whose deadlines have passed. Return whether there are any."""
        now = self.now
        due = [wait for wait in self.open_waits() if self.deadline_of(wait) <= now]
        for wait in due[:most]:
            self.wake(wait)
        return bool(due)

    def _jump_locally(self) -> None:
        """Wake the first thread, if all threads wait and its deadline comes before anything else is due."""
        changes, now, first, goal = self.changes, self.now, None, math.inf
        if self._local_limit() <= now:
            return
        for thread in self.threads[:]:
            wait = thread.wait
            if wait is None or wait.is_over:
                if not self._is_passive(thread):
                    return
            elif (wait.descriptors and thread.asked) or wait.has_input():
                return
            elif (deadline := max(self.deadline_of(wait), now)) < goal:
                first, goal = wait, deadline
        if first is None:
            return
        moment = int(goal)
        if moment < self._local_limit() and changes == self.changes:
            self.changes += 1
            if self.board is not None:
                self.board.fields[shared.AHEAD] = moment
            elif moment > self._now:
                self._now = moment
            first.end()
