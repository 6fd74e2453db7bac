"""Move the time of an instance as the test and its programs need it (:meth:`InstanceClock.follow`).

A tool that polls its jobs once a minute spends its life in ``time.sleep(60)``. In a test that minute must take no
real time, yet everything that the instance does during it must have happened.

Time jumps when all followed threads are waiting (``follower.py``), all brokers are idle, and all processes that the
test or the instance has started are resting. A member says so itself (``members.py``); for other processes we infer
it (``system/activity.py``). Time jumps to the earliest deadline of a thread or timer of the instance. The instance's
events come first. Then the test's threads that are due wake one at a time, in the order in which they were started,
so that their order does not depend on the OS. Processes in ``sleep`` follow, and members come last. While anything is
working, or waiting for something that we cannot see, ``pace.py`` decides how time moves.
"""

from __future__ import annotations

import math
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.simtime import board as shared
from pytest_flux.simtime import pace
from pytest_flux.simtime.collector import paused_collector
from pytest_flux.simtime.errors import ClockError, NothingDue
from pytest_flux.simtime.follower import Follower
from pytest_flux.simtime.monotonic import continued
from pytest_flux.simtime.programs import Programs
from pytest_flux.simtime.threads import ThreadWatch, describe_threads, has_active_stranger, is_in_debugger
from pytest_flux.simtime.wait import MICROSECONDS, FollowedThread, Wait
from pytest_flux.system.activity import RESTING, WAITING, WORKING, Activity
from pytest_flux.system.process_table import is_runnable
from pytest_flux.system.unpatched import time
from pytest_flux.system.waiting import real_time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.simtime.members import Members

_STUCK, _STUCK_BESIDE_OTHERS = 0.5, 10.0
"""Real seconds after which a wait that nothing can end fails. Members and other threads get longer to end it."""

_NOTICE_AFTER = 10.0
"""Seconds of real pace after which we tell the user why time does not jump."""

_start, _join = threading.Thread.start, threading.Thread.join


def _most_active(*activities: Activity) -> Activity:
    return max(activities, key=lambda each: (RESTING, WAITING, WORKING).index(each.state))


class Driver(Follower):
    """The follower of the test, with a thread that moves time.

    ``flux`` is a connection that nobody else uses. ``timeout`` limits the real seconds for which an idle process or
    thread may keep time from jumping.
    """

    is_test = True

    def __init__(self, flux: Flux, now: int, members: Members | None, timeout: float, *, stretch: bool) -> None:
        monotonic = continued.monotonic_ns()
        super().__init__(now, monotonic, members.board if members else None, stretch=stretch)
        if self.board is not None:
            fields = self.board.fields
            fields[shared.NOW] = fields[shared.START] = fields[shared.REACHED] = now
            fields[shared.MONOTONIC], fields[shared.STRETCHES] = monotonic, stretch
        self._looked_at = time.time_ns()
        self._end_moment(math.inf)
        self.uri = flux.uri
        self.members = members
        self.programs = Programs(flux.uri)
        self.pace = pace.Pace()
        self._flux = flux
        self._timeout = timeout
        self._answers_late = False
        # When anything but our threads is next due (-inf if we must ask), and the time of the instance.
        self._due = -math.inf
        self._reached = now
        self._is_busy = False
        self._rounds = 0
        self._is_stopping = False
        # Held while time moves. A thread that gets a response during the move waits for this lock, so that it does
        # not see the old time.
        self._moving = threading.Lock()
        # Held while the connection is used.
        self._asking = threading.Lock()
        # Released when all threads wait.
        self._all_waiting = threading.Lock()
        self._all_waiting.acquire()
        self._watch = ThreadWatch()
        self._was_runnable = False
        self._last_look: tuple[int, int, object] = (now, 0, None)
        self._has_explained = False
        self._slowest = Activity(WORKING)
        self._stuck_since: float | None = None
        # Held while a fault ends the instance; None if there is no such fault.
        self._ending: threading.Lock | None = None
        # The wait and the limit of :meth:`step`, and whether time has moved or a member has acted since it began.
        self._step: Wait | None = None
        self._horizon = math.inf
        self._has_moved = False
        self._mover = threading.Thread(target=self._run, name="flux-clock", daemon=True)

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
        self.note_effect()
        self.programs.add(pid)

    def note_reading(self, pid: int, *, is_reading: bool) -> None:
        """See Follower."""
        (self.programs.read.add if is_reading else self.programs.read.discard)(pid)

    def forget(self) -> None:
        """See Follower."""
        if self.members is not None:
            self.members.forget()

    def _local_limit(self) -> float:
        return self._due

    def _end_local_jumps(self) -> None:
        self._due = -math.inf
        if self.board is not None:
            self.board.fields[shared.HOLDER] = 0

    def _catch_up(self) -> None:
        if self.now > self._reached:
            with paused_collector, self._asking:
                now = self.now
                while self._reached < now:
                    self._look()

    def _announce_change(self) -> None:
        for thread in self.threads[:]:
            if thread.wait is None or thread.wait.is_over:
                return
        self._ring_mover()

    def _ring_mover(self) -> None:
        with suppress(RuntimeError):  # The lock has been released already.
            self._all_waiting.release()

    def _block(self, wait: Wait) -> None:
        if wait.is_done is None:
            wait.gate.acquire()
            return
        pause = pace.SHORTEST_PAUSE
        while not wait.gate.acquire(timeout=pause) and not wait.is_done():
            pause = min(pause * 1.1, pace.LONGEST_PAUSE)

    def _see_moved_time(self) -> None:
        with self._moving:
            pass

    # -- for the test

    def fail(self, error: BaseException) -> None:
        """Raise an error in the test: in its current wait or, if it is not waiting, in its next wait."""
        self.leader.error = error
        if (wait := self.leader.wait) is not None:
            self.wake(wait)

    def see(self, now: float) -> None:
        """Take over a time that the instance has reported to this process."""
        self._set_time(round(now * MICROSECONDS))

    def instance_state(self) -> object:
        """A value that stays the same while nothing can have happened in the instance; None if we cannot tell."""
        # A program that we do not watch may still use the instance, so the value changes many times a real second.
        is_known = self._due > self.now and not self._is_busy and not self._answers_late
        return (self._rounds, self.requests, self._due) if is_known else None

    @property
    def holdup(self) -> str:
        """What has last kept time from jumping."""
        return pace.describe(self._slowest)

    def step(self, thread: FollowedThread, horizon: float) -> None:
        """Wait until time has moved, but not beyond ``horizon``, and everything that is due then has happened."""
        self._end_local_jumps()
        self._horizon, self._has_moved = horizon, False
        self._step = wait = Wait(math.inf)
        try:
            self.wait(thread, wait)
        finally:
            self._step, self._horizon = None, math.inf

    @contextmanager
    def outlive(self) -> Iterator[None]:
        """Stop time during a with statement that ends the instance. Afterwards, time moves without the instance."""
        self._ending = threading.Lock()
        with self._ending:
            yield

    def start(self) -> None:
        """Start the thread that moves time."""
        _start(self._mover)

    def stop(self) -> None:
        """Stop moving time. Wake the threads that wait for a deadline, because they would never reach it."""
        self._is_stopping = True
        self._ring_mover()
        with real_time:
            _join(self._mover)
        self.note_effect()
        try:
            # The last jumps may have been local. If the instance has ended, the test finds out for itself.
            if self.failure is None:
                with suppress(OSError):
                    self._catch_up()
        finally:
            self.monotonic.release(self.now, time.monotonic_ns())
            self._is_over = True
            for wait in self.open_waits():
                if wait.deadline != math.inf:
                    wait.end()

    # -- looking at the instance

    def _set_time(self, now: int) -> None:
        if now > self._now:
            self._now = now
        if self.board is not None:
            self.board.fields[shared.NOW] = self._now

    def _end_moment(self, goal: float) -> None:
        """Called before time moves to ``goal``."""
        if self.file_times is not None:
            self.file_times.end_moment(self._looked_at, self.now, is_exact=goal - self.now >= MICROSECONDS)

    def _list_programs(self) -> list[int]:
        requests, has_running = self.requests, self._has_running
        pids = self.programs.pids()
        # A running thread may be about to start the program that it has announced.
        if not pids and not has_running and requests == self.requests:
            self.programs.may_exist = False
        return pids

    @property
    def _has_running(self) -> bool:
        return len(self.open_waits()) < len(self.threads)

    def _look(self, goal: int = 0, *, is_event: bool = False, is_deadline: bool = False) -> tuple[float, Activity]:
        """Move the instance to ``goal``, or to our time if that is later. Return its next timer and its activity.

        ``is_event`` means that something happens in the instance at the goal, and ``is_deadline`` that a thread wakes
        then. The instance stops early if a fault happens on the way. The caller must hold ``_asking``.
        """
        programs, joined = self._list_programs(), []
        if self.members is not None:
            joined = self.members.pids()
            programs += [*self.members.detached(), *joined]
        passive = [*self.programs.passive(), *joined]
        state = self._ask(
            {"to": max(goal, self.now) / MICROSECONDS, "programs": programs, "passive": passive, "first": is_deadline}
        )
        self._reached = now = round(state["now"] * MICROSECONDS)
        self._is_busy = state["busy"] or bool(programs)
        self._set_time(now)
        if is_event:
            self._stretcher.note_event(self.now)
        due = math.inf if state["next"] is None else round(state["next"] * MICROSECONDS)
        activity = Activity(**state["activity"])
        if self.members is not None:
            self.members.board.fields[shared.REACHED] = now
            self.members.read(joined)
            if activity.state == RESTING:
                activity = self.members.classify()
        if now < max(goal, self.now) or (activity.state == WAITING and self.programs.recheck(activity.pid)):
            return due, Activity(WORKING)
        if activity.state == RESTING and self.members is None and self.programs.has_orphans:
            return due, Activity(WAITING)
        return due, activity

    def _ask(self, payload: dict[str, Any]) -> dict[str, Any]:
        with real_time:
            try:
                return self._flux.rpc("clock.look", payload, nodeid=0).get()
            except OSError:
                if self._ending is None:
                    raise
                with self._ending:
                    activity = {"state": WAITING if payload["programs"] else RESTING}
                    return {"now": payload["to"], "next": None, "busy": False, "activity": activity}

    # -- moving time

    def _progress(self) -> tuple[int, ...]:
        """A value that changes when a followed thread waits, wakes or sends a request."""
        return self.changes, self.requests, self.readings

    def _run(self) -> None:
        try:
            pause = pace.LONGEST_PAUSE
            while True:
                self._all_waiting.acquire(timeout=pause)
                if self._is_stopping:
                    return
                self._rounds += 1
                with paused_collector:
                    pause = self._move()
        except Exception as error:  # noqa: BLE001
            # Raise the error in the test, for example if the instance has ended. Raise it in all later waits, too.
            self.failure = error
            self.fail(error)

    def _move(self) -> float:
        """Look at everything, and move time as far as is allowed. Return the real seconds until the next look."""
        self._looked_at = time.time_ns()
        progress, running = self._progress(), [thread for thread in self.threads[:] if thread.open_wait is None]
        has_jumped = self.now != self._last_look[0]
        threads = self._look_at_threads(running, progress)
        if running and is_in_debugger(running):
            self.pace.skip()
            return pace.LONGEST_PAUSE
        if threads.state == WORKING and not self.pace.is_flowing:
            self.pace.note(threads)
            return self.pace.pause if self._is_busy else pace.LONGEST_PAUSE
        if self.board is not None and self.board.fields[shared.HOLDER] and has_jumped:
            # A member may be moving time by itself.
            return 4 * pace.SHORTEST_PAUSE
        if self.pace.is_early and self._has_active_program(progress):
            # Querying the broker would only confirm this, and take CPU time from the program.
            self.pace.note(Activity(WORKING))
            return self.pace.pause
        with self._asking:
            # Until we know the state of the instance, threads must not jump locally.
            requests, due, self._due = self.requests, self._due, -math.inf
            processes = Activity()
            if due <= self.now or self.members is not None or any(thread.asked for thread in self.threads[:]):
                due, processes = self._look()
            if running and threads.state == processes.state == RESTING:
                threads = self._look_at_threads(running, progress)
            activity = _most_active(processes, threads)
            if activity.state == RESTING:
                return self._jump(due, requests, progress)
            return self._flow(due, activity, running)

    def _has_active_program(self, progress: object) -> bool:
        """Whether a program of the test is running, or a thread is about to handle its output or its exit."""
        programs = self._list_programs()
        has_news = bool(programs) and self._has_news(progress)
        if self.members is not None and self.members.is_last_woken_running():
            return True
        was_runnable, self._was_runnable = self._was_runnable, any(map(is_runnable, programs))
        # A program that has only just blocked is probably waiting for a response, which a look would delay.
        return has_news or self._was_runnable or (was_runnable and bool(programs))

    def _look_at_threads(self, running: list[FollowedThread], progress: object) -> Activity:
        (now, requests, before), self._last_look = self._last_look, (self.now, self.requests, progress)
        if now != self._last_look[0]:
            self.pace.reset()
        if now != self._last_look[0] or requests != self.requests or not running:
            self._watch.restart()
        if not running:
            return Activity()
        if progress != before:
            return self._watch.working()
        has_programs = self.members is not None or bool(self._list_programs())
        return self._watch.look(running, has_programs=has_programs, has_threads=len(self.threads) > 1)

    def _has_news(self, progress: object) -> bool:
        return any(wait.has_input() for wait in self.open_waits()) or progress != self._progress()

    def _next_of_members(self) -> float:
        return math.inf if self.members is None else self.members.next_deadline()

    def _jump(self, due: float, requests: int, progress: object) -> float:
        """Jump to the next deadline or timer, because everything is resting."""
        if self.board is not None:
            self.board.fields[shared.HOLDER] = 0
        deadline, has_running = self.next_deadline(), self._has_running
        if self._has_news(progress) or (self.members and self.members.check_polled_waits((progress, self.now))):
            if self.members is None:
                self._allow_local_jumps(due, requests)
            self.pace.note(Activity(WORKING))
            return self.pace.pause
        for thread in self.threads[:]:
            thread.asked = 0
        goal = min(due, deadline, self._next_of_members())
        self.pace.reset()
        if self._step is not None and goal > self.now and (self._has_moved or self.now >= self._horizon):
            self.wake(self._step)
            return pace.LONGEST_PAUSE
        goal = min(goal, self._horizon)
        if goal == math.inf:
            self._fail_if_stuck(has_running=has_running)
            return pace.LONGEST_PAUSE
        self._stuck_since, self._has_moved = None, True
        with self._moving:
            if goal > self.now:
                self._end_moment(goal)
                if self._is_busy and goal > self.now + 1:
                    # A process may wake a thread that does not wait for ``_moving``, so move our own clocks first.
                    # A step of one microsecond only runs into a fault's guard, where the instance may not move.
                    self._set_time(int(goal))
                due, processes = self._look(int(goal), is_event=goal == due, is_deadline=goal == deadline)
                if processes.state != RESTING:
                    return 0.0
            return self._wake_next(due, requests, progress, has_running=has_running)

    def _wake_next(self, due: float, requests: int, progress: object, *, has_running: bool) -> float:
        has_news = self._has_news(progress)
        if self.members is None or (not has_news and self.next_deadline() <= self.now):
            self._allow_local_jumps(min(due, self._next_of_members(), self._horizon), requests)
            if self._effects is not None:
                self._effects.ignore_writes()
            if not has_news and not self.wake_due(most=1):
                return 0.0
            return pace.SHORTEST_PAUSE if has_running else pace.LONGEST_PAUSE
        if has_news or due <= self.now:
            return 0.0
        is_woken = self.members.wake_first(self.now, min(due, self.next_deadline(), self._horizon))
        self._last_look = (self.now, *self._last_look[1:])
        return pace.SHORTEST_PAUSE if is_woken else 0.0

    def _allow_local_jumps(self, due: float, requests: int) -> None:
        """Allow local jumps up to ``due``, unless a request or a program may start another timer."""
        if (self.members is not None or not self.programs.may_exist) and requests == self.requests:
            self._due = due

    def _flow(self, due: float, activity: Activity, running: list[FollowedThread]) -> float:
        """Let time pass no faster than real time, because something is working or waiting."""
        self._stuck_since = None
        if self.now != self._last_look[0]:
            # A member has jumped locally during the look.
            return pace.SHORTEST_PAUSE
        self.pace.note(activity)
        if not self.pace.is_flowing:
            return self.pace.pause
        self._end_local_jumps()
        self._slowest = activity
        deadline = min(self.next_deadline(), self._next_of_members(), self._horizon)
        now, limit = self.now, min(due, deadline)
        goal = now + round(self.pace.take((limit - now) / MICROSECONDS) * MICROSECONDS)
        with self._moving:
            if goal > now:
                self._end_moment(goal)
                self._look(goal, is_event=True)
            self.wake_due(most=None)
            if self.members is not None:
                self.members.wake_all(self.now)
            if self._step is not None:
                self.wake(self._step)
        self._last_look = (self.now, *self._last_look[1:])
        self._explain_flow(activity, running, due if due != math.inf else deadline)
        return pace.SHORTEST_PAUSE if goal >= limit else self.pace.pause

    def _explain_flow(self, activity: Activity, running: list[FollowedThread], end: float) -> None:
        """Tell the user why time does not jump, and fail if that would go on for long."""
        is_hopeless = self.pace.is_hopeless(activity, self._timeout, (end - self.now) / MICROSECONDS)
        if not is_hopeless and (self._has_explained or self.pace.duration < _NOTICE_AFTER):
            return
        is_thread = activity.state == WAITING and not activity.pid and bool(running)
        cause = describe_threads(running) if is_thread else pace.describe(activity)
        if is_hopeless:
            self.pace.reset()
            remedy = pace.suggest_remedy(activity, has_members=self.members is not None)
            self.fail(ClockError(f"the clock has run in real time for {self._timeout:g} s because {cause}; {remedy}"))
        else:
            self._has_explained = True
            print(f"pytest-flux: the clock runs in real time because {cause}", file=sys.stderr)

    def _fail_if_stuck(self, *, has_running: bool) -> None:
        """Raise NothingDue in the test if nothing can end its wait."""
        now = time.monotonic()
        if has_running or (self._is_busy and any(wait.has_real_timeout for wait in self.open_waits())):
            self._stuck_since = None
        elif self._stuck_since is None:
            self._stuck_since = now
        elif now - self._stuck_since > _STUCK:
            has_others = has_active_stranger(self.threads[:]) or bool(self.members and self.members.pids())
            if not has_others or now - self._stuck_since > _STUCK_BESIDE_OTHERS:
                self._stuck_since = None
                self.fail(NothingDue("the test is waiting, but nothing more is due in the instance"))
