"""The follower of the test: its threads, its programs and its view of the instance. ``mover.py`` moves its time."""

from __future__ import annotations

import math
import sys
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from pytest_flux import findings
from pytest_flux.client import waiting
from pytest_flux.clock.driving.earlier_threads import EarlierThreads
from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.follower import Follower
from pytest_flux.clock.following.late_waits import finish_in_real_time
from pytest_flux.clock.following.monotonic import ELAPSED_UNIT, continued
from pytest_flux.clock.following.wait import MICROSECONDS, FollowedThread, Wait
from pytest_flux.clock.holds import CHANGED, Hold
from pytest_flux.clock.reports import STRETCHED
from pytest_flux.clock.thresholds import LONGEST_PAUSE, SHORTEST_PAUSE
from pytest_flux.findings import log
from pytest_flux.system.sockets import peer_path
from pytest_flux.system.unpatched import _thread, os, time

if TYPE_CHECKING:
    from pytest_flux.clock.driving.link import Link
    from pytest_flux.clock.driving.members import Members


class Driver(Follower):
    """The follower of the process that moves the time of an instance."""

    is_test = True

    def __init__(self, link: Link) -> None:
        super().__init__(link.reached, time.monotonic_ns() + continued.leads["monotonic"], stretch=False)
        self.link, self.programs = link, link.programs
        self.due = -math.inf
        """When anything but our threads is next due; -inf if we must ask."""
        self.rounds = 0
        """How often the mover has woken."""
        self.moving = _thread.allocate_lock()
        """Held while time moves. A thread that gets a response meanwhile waits for it, so as to see the new time."""
        self.all_waiting = _thread.allocate_lock()
        """Released when all threads wait."""
        self.all_waiting.acquire()
        self._answers_late = self._has_reported_stretching = False
        self.earlier_threads = EarlierThreads(self)

    @property
    def members(self) -> Members | None:
        """The other processes that follow the clock; None unless they may join."""
        return self.link.members

    @property
    def is_stretching(self) -> bool:
        """Whether short waits are lengthened."""
        return self._stretcher.stretches_all

    @property
    def stretch_limit(self) -> int:
        """The microseconds of ``stretch=DURATION``; 0 for True and False."""
        return self._stretcher.limit

    @contextmanager
    def stretching(self, limit: int = 0) -> Iterator[None]:
        """Lengthen short waits during a with statement (``stretch.py``). See :attr:`stretch_limit`."""
        was_on, limit_before = self.is_stretching, self.stretch_limit
        self._set_stretch(limit, is_on=True)
        try:
            yield
        finally:
            self._set_stretch(limit_before, is_on=was_on)
            self.share_event()
            self.note_event()

    def _set_stretch(self, limit: int, *, is_on: bool) -> None:
        self._stretcher.stretches_all, self._stretcher.limit = is_on, limit
        if self.board is not None:
            self.board.fields[shared.STRETCHES], self.board.fields[shared.STRETCH_LIMIT] = is_on, limit

    def _collect_stretching(self) -> None:
        """Report the waits of other processes that have been lengthened since the last call."""
        board = self.board
        if self.link.has_stretched or (board is not None and board.fields[shared.HAS_STRETCHED]):
            self.link.has_stretched = False
            if board is not None:
                board.fields[shared.HAS_STRETCHED] = False
            self._report_stretching()

    def _report_stretching(self) -> None:
        # Under pytest this is repeated, because one block may serve many tests.
        if not findings.report(STRETCHED) and not self._has_reported_stretching:
            self._has_reported_stretching = True
            # This may be `flux clock follow` in a test, which may assert on its stderr.
            log.record(STRETCHED)
            if os.isatty(2):
                print(f"pytest-flux: {STRETCHED}", file=sys.stderr, flush=True)

    def share_with(self, members: Members | None) -> None:
        """Start or stop sharing time with other processes. The mover must not be running."""
        self._collect_stretching()
        self.note_effect()
        if members is not None:
            now, fields = self.now, members.board.fields
            fields[shared.NOW] = fields[shared.AHEAD] = fields[shared.START] = now
            fields[shared.REACHED], fields[shared.MONOTONIC] = self.link.reached, self.monotonic.nanoseconds(now)
            fields[shared.STRETCHES], fields[shared.ANSWERS_LATE] = self._stretcher.stretches_all, self._answers_late
            fields[shared.STRETCH_LIMIT], fields[shared.EVENT] = self.stretch_limit, self.shared_event
            elapsed = os.times().elapsed + continued.elapsed_lead
            fields[shared.ELAPSED] = math.ceil((elapsed - self.monotonic.seconds(now)) / ELAPSED_UNIT)
        self.link.members = members
        self._use_board(None if members is None else members.board)

    # -- see Follower

    @property
    def is_answered_late(self) -> bool:
        """See Follower."""
        return self._answers_late

    def expect_late_answers(self, *, is_late: bool) -> None:
        """Record whether a fault delays the instance's answers."""
        self._answers_late = is_late
        if self.board is not None:
            self.board.fields[shared.ANSWERS_LATE] = is_late

    def note_program(self, pid: int = 0) -> None:
        """See Follower."""
        super().note_program(pid)
        self.programs.add(pid)

    def note_reading(self, pid: int, *, is_reading: bool) -> None:
        """See Follower."""
        if is_reading:
            self.programs.read.add(pid)
        else:
            self.programs.read.discard(pid)

    def is_foreign(self, descriptors: Collection[int]) -> bool:
        """See Follower."""
        if len(waiting.rundirs) < 2:
            return False
        rundir = os.path.dirname(peer_path(next(iter(descriptors))))
        return rundir in waiting.rundirs and not self.link.uri.startswith(f"local://{rundir}/")

    def forget(self) -> None:
        """See Follower."""
        if self.members is not None:
            self.members.forget()

    def _local_limit(self) -> float:
        return self.due

    def end_local_jumps(self) -> None:
        """See Follower. The test also ends those of the members."""
        self.due = -math.inf
        if self.members is not None:
            self.members.end_local_jumps()

    def _catch_up(self) -> None:
        if self.now > self.link.reached:
            with paused_collector, self.link.lock:
                now = self.now
                while self.link.reached < now:
                    self.look()

    def _announce_change(self) -> None:
        for thread in self.threads[:]:
            if thread.wait is None or thread.wait.is_over:
                return
        self.wake_mover()

    def _announce_poll(self, *, is_stretched: bool) -> None:
        if is_stretched:
            self._report_stretching()

    def _end_wait(self, thread: FollowedThread, wait: Wait, outer: Wait | None) -> None:
        super()._end_wait(thread, wait, outer)
        # A member may have run to its end without a look, and the test may fail before the next one.
        self._collect_stretching()

    def wake_mover(self) -> None:
        """Wake the thread that moves time."""
        with suppress(RuntimeError):  # The lock has been released already.
            self.all_waiting.release()

    def _block(self, wait: Wait) -> None:
        if wait.is_done is None:
            wait.gate.acquire()
            return
        pause = SHORTEST_PAUSE
        while not wait.gate.acquire(timeout=pause) and not wait.is_done():
            pause = min(pause * 1.1, LONGEST_PAUSE)

    def _see_moved_time(self) -> None:
        with self.moving:
            pass

    # -- for the test

    def fail(self, error: BaseException) -> None:
        """Raise an error in the test: in its current wait or, if it is not waiting, in its next wait."""
        self.leader.error = error
        if (wait := self.leader.wait) is not None:
            self.wake(wait)

    def see(self, now: float) -> None:
        """Take over a time that the instance has reported to this process."""
        self.set_time(round(now * MICROSECONDS))

    def instance_state(self) -> object:
        """A value that stays the same while nothing can have happened in the instance; None if we cannot tell."""
        # A program that we do not watch may still use the instance, so the value changes many times a real second.
        is_known = self.due > self.now and not self.link.is_busy and not self._answers_late
        return (self.rounds, self.requests, self.due) if is_known else None

    def finish_jumps(self) -> None:
        """End local jumps, and let the instance catch up. If it has ended, the test finds out for itself."""
        self.note_effect()
        if self.failure is None:
            with suppress(OSError):
                self._catch_up()

    def close(self) -> None:
        """Return to real time."""
        try:
            self.finish_jumps()
        finally:
            # A thread that outlives the block may be inside a function such as Queue.get().
            clocks = self.monotonic.remembered | ({"monotonic"} if len(self.threads) > 1 else set())
            self.monotonic.release(self.now, time.monotonic_ns(), clocks)
            self._is_over = True
            finish_in_real_time(self.threads[:], self.now)
            self.leader.close()
            self.earlier_threads.close()

    # -- for the mover

    @property
    def has_running(self) -> bool:
        """Whether any thread is outside our waits."""
        return len(self.open_waits()) < len(self.threads)

    def progress(self) -> tuple[int, ...]:
        """A value that changes when a followed thread waits, wakes or sends a request."""
        return self.changes, self.requests, self.readings

    def set_time(self, now: int) -> None:
        """Move the clocks of all followers forward."""
        if now > self._now:
            self._now = now
        if self.board is not None:
            self.board.fields[shared.NOW] = self._now

    def allow_local_jumps(self, due: float, requests: int) -> None:
        """Allow local jumps up to ``due``, unless a request or a program may start another timer."""
        if self._effects is not None:
            self._effects.ignore_writes()
        is_quiet = requests == self.requests and not self.link.is_delaying
        if is_quiet and (self.members is not None or not self.programs.may_exist):
            self.due = due

    def list_programs(self) -> list[int]:
        """The ids of the children that time must wait for."""
        requests, has_running = self.requests, self.has_running
        pids = self.programs.pids()
        # A running thread may be about to start the program that it has announced.
        if not pids and not has_running and requests == self.requests:
            self.programs.may_exist = False
        return pids

    def look(
        self,
        goal: int = 0,
        *,
        is_event: bool = False,
        is_deadline: bool = False,
        wakes: bool = False,
        keeps_delays: bool = False,
        hurries: bool = False,
    ) -> tuple[float, list[Hold]]:
        """As ``Link.look``, but to our time if that is later. ``is_event``: something happens at the goal."""
        self.link.last_event = self.shared_event
        due, holds = self.link.look(
            max(goal, self.now),
            self.list_programs,
            is_deadline=is_deadline,
            wakes=wakes,
            keeps_delays=keeps_delays,
            hurries=hurries,
        )
        self.set_time(self.link.reached)
        self._see_shared_event(self.link.last_event)
        self._collect_stretching()
        if is_event and self.stretch_limit:
            # The timer may be that of a shell loop. Rank 0 reports any other as a shared event.
            self._stretcher.note_activity(self.now)
        elif is_event:
            self._stretcher.note_event(self.now)
        return due, [Hold(CHANGED)] if self.link.reached < max(goal, self.now) else holds
