"""The follower of a process that has joined the clock of a test.

A member reads the time from the board and declares its waits in its table (``board.py``), which takes no system call.
The test's driver wakes it through a socket. The thread that listens there, the *agent*, only starts with the first
timeout, so a short script or an idle worker has no extra thread. When the socket closes, the block has ended or the
test has died, and the agent lets the rest of each timeout pass in real time.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import errno
import math
from _thread import start_new_thread
from collections.abc import Callable

from pytest_flux.clock import thresholds
from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.follower import Follower
from pytest_flux.clock.following.monotonic import continued
from pytest_flux.clock.following.wait import MICROSECONDS, FollowedThread, PrivateSocket, Wait
from pytest_flux.clock.inspection.thread_states import UNTIMED, state_of
from pytest_flux.environment import following
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, socket
from pytest_flux.system.unpatched import os, time

# The messages of the driver. Each also makes the member check the waits that have no descriptor.
WAKE_FIRST, WAKE_ALL, CHECK = b"1", b"a", b"c"

_CLOSED = (errno.EBADF, errno.ENOTSOCK)
_LONGEST_SLEEP = 86400


class Member(Follower):
    """Joins the block whose board is in ``directory``. Raises OSError or ValueError if the block has ended."""

    board: shared.Board

    def __init__(self, directory: str) -> None:
        board = shared.Board(directory)
        fields = board.fields
        super().__init__(fields[shared.START], fields[shared.MONOTONIC], stretch=bool(fields[shared.STRETCHES]))
        self._use_board(board)
        self._stretcher.note_event(self.now)
        self._pid = os.getpid()
        self._table = shared.Table(directory)
        self._waits = 0
        self._has_agent = self._is_being_killed = False
        self._connection: PrivateSocket | None = None
        # The time and the monotonic nanoseconds at which the process returned to real time.
        self._end = (0, 0)
        # The threads that the driver has found blocked outside our waits, when it last woke this process.
        self._passive: list[FollowedThread] = []
        self._announce_change()

    @property
    def is_over(self) -> bool:
        """See Follower."""
        if not self._is_over and self.board.fields[shared.ENDED]:
            self._release()
        return self._is_over

    @property
    def is_answered_late(self) -> bool:
        """See Follower."""
        return bool(self.board.fields[shared.ANSWERS_LATE])

    def leave(self) -> None:
        """Return to real time before the end of the block."""
        if not self.is_over:
            self._catch_up()
            self._release()

    def forget(self) -> None:
        """See Follower."""
        self._table.detach()
        if self._connection is not None:
            self._connection.close()

    def _release(self) -> None:
        now, ended = self.now, self.board.fields[shared.ENDED]
        real = ended or time.monotonic_ns()
        self.monotonic.release(now, real)
        self._end = (now, real + continued.leads["monotonic"])
        if ended and following.job_path(os.environ):
            continued.date_offset = now * 1000 - self._end[1]
        self._is_over = True
        if not self.board.fields[shared.ENDED]:
            self._table.remove()

    # -- see Follower

    def _local_limit(self) -> float:
        fields = self.board.fields
        return fields[shared.LIMIT] if fields[shared.LESSEE] == self._pid else 0

    def end_local_jumps(self) -> None:
        """See Follower."""
        if self.board.fields[shared.LESSEE] == self._pid:
            self.board.fields[shared.LESSEE] = 0

    def _catch_up(self) -> None:
        fields = self.board.fields
        if (ahead := fields[shared.AHEAD]) > fields[shared.REACHED] and not self._is_being_killed:
            following.move_instance(self.board.directory, ahead)
            fields[shared.REACHED] = max(fields[shared.REACHED], ahead)

    def _is_passive(self, thread: FollowedThread) -> bool:
        return thread in self._passive and state_of(self._pid, thread.native_id) in UNTIMED

    def _announce_change(self) -> None:
        changes = None
        # Another thread may overtake this one, and its newer declaration must not be replaced by an older one.
        while changes != self.changes:
            changes, deadline, running, is_polled, is_busy = self.changes, math.inf, [], False, False
            event, after_event = self.shared_event, math.inf
            is_released = False
            for thread in self.threads[:]:
                wait = thread.wait
                if wait is None or wait.is_over:
                    running.append(thread.native_id)
                    is_busy = is_busy or thread.is_asking or not thread.ident
                else:
                    deadline = min(deadline, self._stretcher.deadline_of(wait, event))
                    after_event = min(after_event, self._stretcher.deadline_of(wait, math.inf))
                    is_polled = is_polled or wait.is_done is not None
                    is_released = is_released or wait.is_released
            self._table.declare(
                deadline,
                self._waits,
                running,
                is_polled=is_polled,
                is_busy=is_busy,
                is_released=is_released,
                event=event,
                after_event=after_event,
            )

    def _announce_poll(self, *, is_stretched: bool) -> None:
        if is_stretched:
            self.board.fields[shared.HAS_STRETCHED] = True
        polls = [thread.polls for thread in self.threads[:]]
        if polls:
            self._table.share_polls(max(polls, key=lambda each: (each.event, each.number)))

    def wake_next(self, wait: Wait) -> None:
        """See Follower."""
        if not self._has_agent:
            self._start_agent()
        super().wake_next(wait)

    def _begin_wait(self, thread: FollowedThread, wait: Wait, *, is_idle_poll: bool) -> None:
        self._waits += 1
        # A nested block may have changed the option since this process joined.
        self._stretcher.stretches_all = bool(self.board.fields[shared.STRETCHES])
        self._stretcher.limit = self.board.fields[shared.STRETCH_LIMIT]
        if not self._has_agent and (wait.deadline != math.inf or wait.is_done is not None):
            self._start_agent()
        super()._begin_wait(thread, wait, is_idle_poll=is_idle_poll)

    # -- the end of a job

    def note_signal(self) -> None:
        """Record that a handler runs for a signal with which Flux ends jobs.

        The clock stands still until such a job has exited or got SIGKILL, so a handler that sleeps while it saves a
        checkpoint would never finish. Therefore the member lets time pass in real time, until the clock moves again.
        """
        if not self._is_being_killed:
            self._is_being_killed = True
            self._start_helper(self._run_while_clock_stands)

    def _run_while_clock_stands(self) -> None:
        fields, begin, real = self.board.fields, self.now, time.monotonic_ns()
        seen = fields[shared.NOW]
        while True:
            time.sleep(thresholds.MEMBER_POLL)
            moment = begin + (time.monotonic_ns() - real) // 1000
            if self.is_over or fields[shared.NOW] != seen or moment - begin > thresholds.LONGEST_KILL * MICROSECONDS:
                break
            if (deadline := self.next_deadline()) <= moment:
                fields[shared.AHEAD] = max(self.now, int(deadline))
                self.wake_due(most=None)
            self._wake_done()
        self._is_being_killed = False

    # -- the agent

    def _start_agent(self) -> None:
        self._has_agent = True
        self._start_helper(self._serve)

    def _start_helper(self, function: Callable[[], None]) -> None:
        # The thread inherits the mask. Signals must reach the threads of the program, to interrupt their waits.
        mask = _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())
        try:
            start_new_thread(function, ())
        except RuntimeError:
            # The interpreter is shutting down, or the process may have no more threads.
            self.leave()
        finally:
            _signal.pthread_sigmask(_signal.SIG_SETMASK, mask)

    def _serve(self) -> None:
        while not self._listen():
            # The program has closed our socket. The driver repeats any message that we have missed.
            pass
        if not self._is_over:
            self._release()
        self._finish_waits_in_real_time()

    def _listen(self) -> bool:
        """Connect to the driver, and handle its messages. Return whether it is gone, or cannot be reached."""
        try:
            self._connection = connection = PrivateSocket(socket(AF_UNIX, SOCK_STREAM))
        except OSError as error:
            return error.errno not in _CLOSED
        try:
            connection.socket.connect(following.driver_socket(self.board.directory))
            connection.socket.sendall(b"%d" % self._pid)
            while connection.is_intact:
                if not (messages := connection.socket.recv(256)):
                    return True
                with paused_collector:
                    self._obey(messages)
        except OSError:
            return connection.is_intact
        finally:
            connection.close()
        return False

    def _obey(self, messages: bytes) -> None:
        if WAKE_FIRST in messages:
            self._passive = [thread for thread in self.threads[:] if thread.open_wait is None]
            for thread in self.threads[:]:
                thread.asked = 0
        has_woken = self._wake_done()
        if WAKE_ALL in messages:
            self.wake_due(most=None)
        elif WAKE_FIRST in messages and not has_woken:
            self.wake_due(most=1)

    def _wake_done(self) -> bool:
        done = [wait for wait in self.open_waits() if wait.is_done is not None and wait.is_done()]
        for wait in done:
            self.end_local_jumps()
            self.wake(wait)
        return bool(done)

    def _finish_waits_in_real_time(self) -> None:
        now, end = self._end
        while waits := [wait for wait in self.open_waits() if wait.deadline != math.inf or wait.is_done]:
            moment = now + (continued.monotonic_ns() - end) // 1000
            for wait in waits:
                if wait.deadline <= moment or (wait.is_done is not None and wait.is_done()):
                    wait.end()
            left = min(wait.deadline - moment for wait in waits) / MICROSECONDS
            time.sleep(
                max(min(left, thresholds.MEMBER_POLL if any(wait.is_done for wait in waits) else _LONGEST_SLEEP), 0)
            )
