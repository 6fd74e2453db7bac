"""Move the time of an instance as the test and its programs need it (:meth:`InstanceClock.follow`).

A tool that polls its jobs once a minute spends its life in ``time.sleep(60)``. In a test that minute must take no
real time, yet everything that the instance does during it must have happened.

Time jumps when all followed threads are waiting (``timeline.py``), all brokers are idle, and all processes that the
test or the instance has started are resting. A member says so itself (``members.py``); for other processes we infer
it (``simtime/activity.py``). Time jumps to the earliest deadline of a thread or timer of the instance. The instance's
events come first. Then the test's threads that are due wake one at a time, in the order in which they were started,
so that their order does not depend on the OS. Processes in ``sleep`` follow, and members come last. While anything is
working, or waiting for something that we cannot see, ``pace.py`` decides how time moves.
"""

from __future__ import annotations

import math
import threading
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pytest_flux.simtime import pace
from pytest_flux.simtime.activity import RESTING, WAITING, WORKING, Activity
from pytest_flux.simtime.collector import paused_collector
from pytest_flux.simtime.holdups import Holdups
from pytest_flux.simtime.threads import ThreadWatch, is_in_debugger
from pytest_flux.simtime.wait import MICROSECONDS, FollowedThread, Wait
from pytest_flux.system.process_table import is_runnable
from pytest_flux.system.unpatched import time
from pytest_flux.system.waiting import real_time

if TYPE_CHECKING:
    from pytest_flux.simtime.driver import Driver
    from pytest_flux.simtime.members import Members

_start, _join = threading.Thread.start, threading.Thread.join


def _most_active(*activities: Activity) -> Activity:
    return max(activities, key=lambda each: (RESTING, WAITING, WORKING).index(each.state))


@dataclass
class Turn:
    """A step in which time only jumps, and only to something that is due. The caller does the rest (``turns.py``)."""

    patience: float
    """Real seconds after which the step ends if time would have to flow."""
    reach: int
    """Microseconds by which a woken thread may move time by itself."""
    was_held: bool = False


class Mover:
    """The thread that moves time. See ``Holdups`` for ``timeout``."""

    def __init__(self, driver: Driver, timeout: float) -> None:
        self._driver = driver
        self.pace = pace.Pace()
        self.slowest = Activity(WORKING)
        """What has last kept time from jumping."""
        self._members: Members | None = None
        self._holdups = Holdups(driver, self.pace, timeout)
        self._watch = ThreadWatch()
        self._was_runnable = self._is_stopping = False
        self._last_look: tuple[int, int, object] = (driver.now, 0, None)
        self._looked_at = time.time_ns()
        # The wait and the limit of :meth:`step`, and whether time has moved or a member has acted since it began.
        self._step: Wait | None = None
        self._horizon = math.inf
        self._turn: Turn | None = None
        self._has_moved = False
        self._stepping = threading.Lock()
        self._beside: list[Wait] = []
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start moving time, also after :meth:`stop`."""
        self._members, self._is_stopping, self._looked_at = self._driver.members, False, time.time_ns()
        self._thread = threading.Thread(target=self._run, name="flux-clock", daemon=True)
        self._end_moment(math.inf)
        with real_time:
            _start(self._thread)

    def stop(self) -> None:
        """Stop moving time."""
        assert self._thread is not None
        self._is_stopping = True
        self._driver.ring_mover()
        with real_time:
            _join(self._thread)
        if (step := self._step) is not None:
            self._driver.wake(step)
        self._looked_at = time.time_ns()
        self._end_moment(math.inf)

    def step(self, thread: FollowedThread, horizon: float, turn: Turn | None = None) -> bool:
        """Wait until time has moved, but not beyond ``horizon``, and everything that is due then has happened.

        Return whether there may have been a jump. If another thread is taking a step, wait for that one instead.
        """
        driver, beside = self._driver, Wait(horizon)
        self._beside.append(beside)
        try:
            if self._stepping.acquire(blocking=False):
                return self._take_step(thread, horizon, turn)
            driver.wait(thread, beside)
            return driver.now < horizon
        finally:
            self._beside.remove(beside)

    def _take_step(self, thread: FollowedThread, horizon: float, turn: Turn | None) -> bool:
        self._driver.end_local_jumps()
        if turn is not None:
            self.pace.reset()
        self._horizon, self._has_moved, self._turn = horizon, False, turn
        self._step = wait = Wait(math.inf)
        try:
            if not self._is_stopping:
                self._driver.wait(thread, wait)
            return self._has_moved
        finally:
            self._step, self._horizon, self._turn = None, math.inf, None
            self._driver.end_local_jumps()
            self._stepping.release()
            for other in self._beside[:]:
                self._driver.wake(other)

    def _end_moment(self, goal: float) -> None:
        """Called before time moves to ``goal``."""
        file_times, now = self._driver.file_times, self._driver.now
        if file_times is not None:
            file_times.end_moment(self._looked_at, now * 1000, is_exact=goal - now >= MICROSECONDS)

    def _prepare_move(self, goal: int) -> None:
        driver = self._driver
        self._end_moment(goal)
        # A process may wake a thread that does not wait for ``driver.moving``, so move our own clocks first. A step
        # of one microsecond only runs into a fault's guard, where the instance may not move.
        if driver.lookout.is_busy and goal > driver.now + 1:
            driver.set_time(goal)
            driver.restamp_files()

    def _run(self) -> None:
        driver = self._driver
        try:
            pause = pace.LONGEST_PAUSE
            while True:
                driver.all_waiting.acquire(timeout=pause)
                if self._is_stopping:
                    return
                driver.rounds += 1
                with paused_collector:
                    pause = self._move()
        except Exception as error:  # noqa: BLE001
            # Raise the error in the test, for example if the instance has ended. Raise it in all later waits, too.
            driver.failure = error
            driver.fail(error)

    def _move(self) -> float:
        """Look at everything, and move time as far as is allowed. Return the real seconds until the next look."""
        driver = self._driver
        self._looked_at = time.time_ns()
        progress, running = driver.progress(), [thread for thread in driver.threads[:] if thread.open_wait is None]
        has_jumped = driver.now != self._last_look[0]
        threads = self._look_at_threads(running, progress)
        if running and is_in_debugger(running):
            self.pace.skip()
            return pace.LONGEST_PAUSE
        if threads.state == WORKING and not self.pace.is_flowing:
            self.pace.note(threads)
            return self.pace.pause if driver.lookout.is_busy else pace.LONGEST_PAUSE
        if self._members is not None and self._members.may_jump_locally and has_jumped:
            # A member may be moving time by itself.
            return 4 * pace.SHORTEST_PAUSE
        if self.pace.is_early and self._has_active_program(progress):
            # Querying the broker would only confirm this, and take CPU time from the program.
            self.pace.note(Activity(WORKING))
            return self.pace.pause
        with driver.lookout.lock:
            # Until we know the state of the instance, threads must not jump locally.
            requests, due, driver.due = driver.requests, driver.due, -math.inf
            processes = Activity()
            must_ask = due <= driver.now or self._members is not None or self._turn is not None
            if must_ask or any(thread.asked for thread in driver.threads[:]):
                due, processes = driver.look()
            if running and threads.state == processes.state == RESTING:
                threads = self._look_at_threads(running, progress)
            activity = _most_active(processes, threads)
            if activity.state == RESTING:
                return self._jump(due, requests, progress)
            return self._flow(due, activity, running)

    def _has_active_program(self, progress: object) -> bool:
        """Whether a program of the test is running, or a thread is about to handle its output or its exit."""
        programs = self._driver.list_programs()
        has_news = bool(programs) and self._has_news(progress)
        if self._members is not None and self._members.is_last_woken_running():
            return True
        was_runnable, self._was_runnable = self._was_runnable, any(map(is_runnable, programs))
        # A program that has only just blocked is probably waiting for a response, which a look would delay.
        return has_news or self._was_runnable or (was_runnable and bool(programs))

    def _has_just_finished(self, activity: Activity) -> bool:
        """Whether a look only found that the member has run. If so, the next look need not wait."""
        members = self._members
        if members is None or activity.state != WORKING or not self.pace.is_early:
            return False
        return 0 < activity.pid == members.last_woken and not members.is_last_woken_running()

    def _look_at_threads(self, running: list[FollowedThread], progress: object) -> Activity:
        driver = self._driver
        (now, requests, before), self._last_look = self._last_look, (driver.now, driver.requests, progress)
        if now != self._last_look[0]:
            self.pace.reset()
        if now != self._last_look[0] or requests != driver.requests or not running:
            self._watch.restart()
        if not running:
            return Activity()
        if progress != before:
            return self._watch.working()
        has_programs = self._members is not None or bool(driver.list_programs())
        return self._watch.look(
            running,
            has_programs=has_programs,
            has_threads=len(driver.threads) > 1,
            has_members=self._members is not None,
        )

    def _has_news(self, progress: object) -> bool:
        return any(wait.has_input() for wait in self._driver.open_waits()) or progress != self._driver.progress()

    def _next_of_members(self) -> float:
        return math.inf if self._members is None else self._members.next_deadline()

    def _jump(self, due: float, requests: int, progress: object) -> float:
        """Jump to the next deadline or timer, because everything is resting."""
        driver = self._driver
        if self._members is not None:
            self._members.end_local_jumps()
        deadline, has_running = driver.next_deadline(), driver.has_running
        if self._has_news(progress) or (self._members and self._members.check_polled_waits((progress, driver.now))):
            if self._members is None and self._turn is None:
                driver.allow_local_jumps(due, requests)
            self.pace.note(Activity(WORKING))
            return self.pace.pause
        for thread in driver.threads[:]:
            thread.asked = 0
        goal = min(due, deadline, self._next_of_members())
        self.pace.reset()
        if self._step is not None and self._is_step_over(goal):
            driver.wake(self._step)
            return pace.LONGEST_PAUSE
        goal = min(goal, self._horizon)
        if goal == math.inf:
            self._holdups.note_nothing_due(is_stepping=self._step is not None)
            return pace.LONGEST_PAUSE
        self._holdups.note_progress()
        if self._members is not None:
            self._holdups.note_jump(goal, due, self._members.last_woken)
            if goal - driver.now >= MICROSECONDS:
                self._members.warn_of_real_clocks()
        self._has_moved = True
        if self._turn is not None and goal == due:
            # The caller may be waiting for this event.
            self._turn.reach = 0
        with driver.moving:
            if goal > driver.now:
                self._prepare_move(int(goal))
                due, is_resting = self._reach(int(goal), due, is_deadline=goal == deadline)
                if not is_resting:
                    return 0.0
            return self._wake_next(due, requests, progress, has_running=has_running)

    def _reach(self, goal: int, due: float, *, is_deadline: bool) -> tuple[float, bool]:
        """Move the instance. Return its next timer, and whether everything is still resting."""
        driver, lookout = self._driver, self._driver.lookout
        if driver.members is None or goal == due or lookout.has_ended:
            due, processes = driver.look(goal, is_event=goal == due, is_deadline=is_deadline)
            return due, processes.state == RESTING
        # No timer expires, so only a fault could wake a process. With members, a look precedes the next jump anyway.
        is_same = lookout.move_quietly(goal) == due
        driver.set_time(lookout.reached)
        return due, is_same and lookout.reached == goal

    def _is_step_over(self, goal: float) -> bool:
        if goal <= self._driver.now:
            return False
        is_out_of_turn = self._turn is not None and (goal > self._horizon or goal == math.inf)
        return is_out_of_turn or self._has_moved or self._driver.now >= self._horizon

    def _wake_next(self, due: float, requests: int, progress: object, *, has_running: bool) -> float:
        driver = self._driver
        has_news = self._has_news(progress)
        if self._members is None or (not has_news and driver.next_deadline() <= driver.now):
            reach = math.inf if (turn := self._turn) is None else driver.now + turn.reach
            driver.allow_local_jumps(min(due, self._next_of_members(), self._horizon, reach), requests)
            if not has_news and not driver.wake_due(most=1):
                return 0.0
            return pace.SHORTEST_PAUSE if has_running else pace.LONGEST_PAUSE
        if has_news or due <= driver.now:
            return 0.0
        is_woken = self._members.wake_first(driver.now, min(due, driver.next_deadline(), self._horizon))
        self._last_look = (driver.now, *self._last_look[1:])
        return pace.SHORTEST_PAUSE if is_woken else 0.0

    def _flow(self, due: float, activity: Activity, running: list[FollowedThread]) -> float:
        """Let time pass no faster than real time, because something is working or waiting."""
        driver = self._driver
        self._holdups.note_progress()
        if driver.now != self._last_look[0]:
            # A member has jumped locally during the look.
            return pace.SHORTEST_PAUSE
        self.pace.note(activity)
        if not self.pace.is_flowing:
            return 0.0 if self._has_just_finished(activity) else self.pace.pause
        driver.end_local_jumps()
        if (turn := self._turn) is not None:
            return self._hold(turn)
        self.slowest = activity
        deadline = min(driver.next_deadline(), self._next_of_members(), self._horizon)
        now, limit = driver.now, min(due, deadline)
        goal = now + round(self.pace.take((limit - now) / MICROSECONDS) * MICROSECONDS)
        with driver.moving:
            if goal > now:
                self._prepare_move(goal)
                driver.look(goal, is_event=True)
            driver.wake_due(most=None)
            if self._members is not None:
                self._members.wake_all(driver.now)
            if self._step is not None:
                driver.wake(self._step)
        self._last_look = (driver.now, *self._last_look[1:])
        self.pace.deadlines += goal >= deadline
        self._holdups.note_flow(activity, running, (self._awaited(due, deadline) - goal) / MICROSECONDS)
        return pace.SHORTEST_PAUSE if goal >= limit else self.pace.pause

    def _awaited(self, due: float, deadline: float) -> float:
        """The moment for which the test is probably waiting. Deadlines that keep passing are only polls."""
        if due != math.inf:
            return due
        own = math.inf if (wait := self._driver.leader.open_wait) is None else wait.deadline
        return min(own, self._horizon) if self.pace.deadlines > 2 else deadline

    def _hold(self, turn: Turn) -> float:
        """Instead of letting time flow, wake the threads that are due, or else end the turn."""
        if self._driver.wake_due(most=None):
            self._has_moved = True
            self.pace.reset()
        elif self.pace.duration > turn.patience and (step := self._step) is not None:
            turn.was_held = True
            self.pace.reset()
            self._driver.wake(step)
        return self.pace.pause
