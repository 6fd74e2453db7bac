"""Block the threads of a process that follows the clock, and prepare the instance for their requests.

The test and its children share this class. They differ only in who moves time: the test does so itself
(``driver.py``), and a child declares its waits to the test (``member.py``). Like ``timeline.py``, it takes no locks.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection

from pytest_flux.clock import thresholds
from pytest_flux.clock.errors import ClockError
from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following.effects import Effects
from pytest_flux.clock.following.event_loops import find_waiting_line
from pytest_flux.clock.following.timeline import Timeline
from pytest_flux.clock.following.topics import LOOKUPS, only_reads
from pytest_flux.clock.following.wait import FollowedThread, Wait
from pytest_flux.system.unpatched import select


class Follower(Timeline):
    """The waits and requests of the followed threads of this process."""

    is_test = False

    def __init__(self, now: int, monotonic: int, *, stretch: bool) -> None:
        super().__init__(now, monotonic, stretch=stretch)
        self.requests = self.readings = 0
        self.failure: BaseException | None = None
        """The error after which time no longer moves."""
        self._is_over = False
        self._effects: Effects | None = None

    def _use_board(self, board: shared.Board | None) -> None:
        super()._use_board(board)
        self._effects = None if board is None else Effects()

    # -- what the test and its children do differently

    @property
    def is_over(self) -> bool:
        """Whether the process has returned to real time."""
        return self._is_over

    @property
    def is_answered_late(self) -> bool:
        """Whether a fault delays the instance's answers. If so, even a request that only reads starts a timer."""
        raise NotImplementedError

    def note_program(self, pid: int = 0) -> None:
        """Record that this process starts a program, or waits for the program ``pid``."""
        self.note_effect()
        self._stretcher.note_command(self.now)

    def note_reading(self, pid: int, *, is_reading: bool) -> None:
        """Record whether this process is reading the output of the program ``pid`` to its end."""

    def is_foreign(self, descriptors: Collection[int]) -> bool:
        """Whether a client's socket leads to an instance that does not share our clock."""
        return False

    def forget(self) -> None:
        """Close the copies of the descriptors that a forked process has inherited."""
        raise NotImplementedError

    def _catch_up(self) -> None:
        """Move the instance to the time of the last local jump."""
        raise NotImplementedError

    def _announce_poll(self, *, is_stretched: bool) -> None:
        """Tell the clock's driver that the wait of a thread has expired."""
        raise NotImplementedError

    def _block(self, wait: Wait) -> None:
        wait.gate.acquire()

    # -- waits

    def sleep(
        self,
        thread: FollowedThread,
        seconds: float | None,
        is_done: Callable[[], bool] | None = None,
        *,
        is_idle_poll: bool = False,
    ) -> None:
        """Wait for ``seconds``, or until ``is_done()`` is true. That function may be called in any thread."""
        deadline = self.after(seconds)
        if is_done is None and not is_idle_poll and self._skip_sleep(thread, deadline):
            return
        wait = Wait(deadline)
        wait.is_done = is_done
        self.wait(thread, wait, is_idle_poll=is_idle_poll)

    def _skip_sleep(self, thread: FollowedThread, deadline: float) -> bool:
        """A shortcut for the local jump of a single thread in a single process, which may poll a million times."""
        changes = self.changes
        is_alone = self.board is None and len(self.threads) == 1 and thread.wait is None
        if not is_alone or self._stretcher.stretches_all or self.failure is not None or thread.error is not None:
            return False
        moment = int(deadline) if deadline < self._local_limit() else 0
        if moment <= self._now or changes != self.changes:
            return False
        self.changes += 1
        length, self._now = moment - self._now, moment
        if thread.polls.add(length, moment, self._shared_event):
            thread.polls.place = find_waiting_line()
        self._stretcher.note_event(moment)
        thread.clock_reads = thread.asked = 0
        thread.was_idle_poll = False
        return True

    def wait(self, thread: FollowedThread, wait: Wait, *, is_idle_poll: bool = False) -> None:
        """Block the current thread until a wait without descriptors is over."""
        outer = thread.wait
        try:
            self._begin_wait(thread, wait, is_idle_poll=is_idle_poll)
            if not wait.is_over:
                self._block(wait)
        finally:
            self._end_wait(thread, wait, outer)
        thread.check()

    def wait_for_input(
        self,
        thread: FollowedThread,
        poll: select.poll,
        timeout: float | None,
        descriptors: Collection[int],
        *,
        is_real: bool,
        is_idle_poll: bool = False,
    ) -> list[tuple[int, int]]:
        """See client/waiting.py."""
        ready = self._wait_for_answer(thread, poll) if thread.asked and timeout != 0 else poll.poll(0)
        may_get_more = not thread.asked and any(each in descriptors for each in thread.answering)
        is_answer = may_get_more or bool(thread.asked)
        if ready:
            self._note_input(thread, ready if is_answer else [])
            thread.asked = max(thread.asked - 1, 0)
        if ready or (timeout is not None and timeout <= 0):
            return ready
        wait, outer = Wait(math.inf if timeout is None or is_real else self.after(timeout / 1000)), thread.wait
        waker = thread.take_waker()
        wait.waker, wait.descriptors = waker, descriptors or (waker.descriptor,)
        wait.has_real_timeout = is_real and timeout is not None
        poll.register(waker.descriptor, select.POLLIN)
        thread.answering = ()
        try:
            # Time must not move before a look has shown that the instance has nothing more to send.
            thread.asked += may_get_more
            self._begin_wait(thread, wait, is_idle_poll=is_idle_poll)
            while not wait.is_over:
                found = poll.poll(timeout if is_real else None)
                ready = [each for each in found if each[0] != waker.descriptor]
                if ready or not found:
                    break
                # The waker may have been set for an earlier wait, which had just ended by itself.
                waker.clear()
        finally:
            self._end_wait(thread, wait, outer)
            thread.asked = max(thread.asked - may_get_more, 0)
            poll.unregister(waker.descriptor)
            waker.clear()
            thread.spare_wakers.append(waker)
            if self._is_over:
                thread.close()
        if ready:
            self._note_input(thread, ready if is_answer else [])
        self._see_moved_time()
        thread.check()
        return ready

    def _note_input(self, thread: FollowedThread, answers: list[tuple[int, int]]) -> None:
        thread.answering = [descriptor for descriptor, _ in answers]
        # The next poll is not idle: FluxExecutor, for example, must notice that its last job has finished.
        thread.silent_polls, thread.was_idle_poll = 0, False

    def _see_moved_time(self) -> None:
        """Make sure that a thread that the instance has woken does not see an earlier time than the instance."""

    def _wait_for_answer(self, thread: FollowedThread, poll: select.poll) -> list[tuple[int, int]]:
        thread.is_asking = True
        try:
            self._announce_change()
            return poll.poll(thread.response_timeout_ms)
        finally:
            thread.is_asking = False
            self._announce_change()

    def _begin_wait(self, thread: FollowedThread, wait: Wait, *, is_idle_poll: bool) -> None:
        thread.clock_reads, now = 0, self.now
        if not wait.descriptors:
            thread.asked = 0
        if (effects := self._effects) is not None and not effects.is_only_polling(wait.deadline - now):
            self.end_local_jumps()
        self._stretcher.note_wait(thread, wait, now, self.shared_event, is_idle_poll=is_idle_poll)
        thread.wait = wait
        self.changes += 1
        # After a failure, time no longer moves, so only input could end a wait.
        if self.failure is not None and (wait.deadline != math.inf or not (wait.descriptors or wait.is_done)):
            thread.error = self.failure
        if thread.error is not None or (self._is_over and wait.is_done is not None):
            # The callers that pass ``is_done`` wait again, in real time.
            wait.end()
        elif self._is_over:
            # Another thread has returned the process to real time since this one chose a virtual wait.
            from pytest_flux.clock.following.late_waits import finish_in_real_time

            finish_in_real_time([thread], now)
        else:
            self._jump_locally()
        self._announce_change()

    def _end_wait(self, thread: FollowedThread, wait: Wait, outer: Wait | None) -> None:
        is_change = not wait.is_over or outer is not None
        if is_change:
            # Count first. Otherwise the mover could miss this wait's deadline, see no change, and jump past it.
            self.changes += 1
        wait.is_over, thread.wait = True, outer
        if self._stretcher.stretches_all and self._stretcher.note_end(thread, wait, self.now):
            self.share_event()
        if is_change:
            self.note_change()
        if 0 < wait.length <= (now := self.now) - wait.start and not wait.is_idle_poll:
            polls = thread.polls
            polls.is_stretched = wait.start + wait.length < min(wait.stretched, now) and wait.stretched != math.inf
            if polls.add(int(wait.length), now, self.shared_event):
                polls.place = find_waiting_line()
            self._announce_poll(is_stretched=polls.is_stretched)

    # -- requests

    def note_effect(self) -> None:
        """Record that this process does something that the instance or another process may notice."""
        self.requests += 1
        self.end_local_jumps()

    def before_request(self, thread: FollowedThread | None, topic: str) -> None:
        """Prepare the instance for a request; ``thread`` is None if the current thread is not followed."""
        is_lookup = topic in LOOKUPS and not self.is_answered_late
        if thread is not None:
            if isinstance(thread.error, ClockError):
                # A thread that polls without a pause has no other wait.
                thread.check()
            thread.asked += 1
            thread.response_timeout_ms = round(
                1000 * (thresholds.PROMPT_RESPONSE if is_lookup else thresholds.OTHER_RESPONSE)
            )
        if is_lookup:
            self.readings += 1
        else:
            self.note_effect()
        if self.is_answered_late or not only_reads(topic):
            self.note_event()
        if thread is not None and (not is_lookup or topic == "clock.now"):
            self._catch_up()
