"""Move the time of an instance as the test and its programs need it (:meth:`InstanceClock.follow`).

A tool that polls its jobs once a minute spends its life in ``time.sleep(60)``. In a test that minute must take no
real time, yet everything that the instance does during it must have happened.

The mover collects the holds of threads and processes, asks ``arbiter.py`` how far time moves, and wakes the waiters
that are due. The instance's events come first. Then the test's threads wake one at a time, in the order in which they
were started, so that their order does not depend on the OS. Processes that sleep on the instance follow
(``embedded/broker/clock/turns.py``), and members come last. Nothing must hold time before each of these steps.

A step that a race holds back is due before all of these. Until then, racy code has its chance to fail.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.client.waiting import real_time
from pytest_flux.clock.arbiter import JUMP, RUN, Arbiter, over_none
from pytest_flux.clock.driving.slow_time import SlowTime
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.current import current
from pytest_flux.clock.following.threads import ThreadWatch, hold_of
from pytest_flux.clock.following.wait import MICROSECONDS, FollowedThread, Step, Wait
from pytest_flux.clock.holds import CHANGED, WAITING, WORKING, Hold
from pytest_flux.clock.inspection.programs import find_runnable
from pytest_flux.clock.patching.debuggers import is_in_debugger
from pytest_flux.clock.thresholds import EARLY_HOLD, LEASE_PAUSE, LONGEST_PAUSE, PROGRAM_PAUSE, SHORTEST_PAUSE
from pytest_flux.system.process_table import is_runnable
from pytest_flux.system.unpatched import _thread, os, time

if TYPE_CHECKING:
    from pytest_flux.clock.driving.driver import Driver
    from pytest_flux.clock.driving.members import Members


class Mover:
    """The thread that drives the clock. See ``SlowTime`` for ``timeout``."""

    def __init__(self, driver: Driver, timeout: float) -> None:
        self.driver = driver
        self.arbiter = Arbiter()
        self._members: Members | None = None
        self._slow_time = SlowTime(driver, self.arbiter, timeout)
        self.crawl = self._slow_time.crawl
        self._watch = ThreadWatch()
        self._is_stopping = False
        # A process of the test's programs that was running in the last round, or 0.
        self._runnable = 0
        self._last_look: tuple[int, int, object] = (driver.now, 0, None)
        self._looked_at = time.time_ns()
        self._cpu_at_request = time.process_time()
        # Without a caller that takes steps, time may move without a limit.
        self._step = self._no_step = Step(math.inf, over_none)
        self._stepping = _thread.allocate_lock()
        self._beside: list[Wait] = []
        self._running = _thread.allocate_lock()

    def start(self) -> None:
        """Start moving time, also after :meth:`stop`."""
        self._members, self._is_stopping, self._looked_at = self.driver.members, False, time.time_ns()
        self._end_moment(math.inf)
        running = _thread.allocate_lock()
        running.acquire()
        # The test may have mocked threading.Thread.
        _thread.start_new_thread(self._run_then, (running.release,))
        self._running = running

    def stop(self) -> None:
        """Stop moving time."""
        self._is_stopping = True
        self.driver.wake_mover()
        with real_time, self._running:
            pass
        self.driver.wake(self._step)
        self._looked_at = time.time_ns()
        self._end_moment(math.inf)

    def step(self, step: Step) -> None:
        """Wait until time has moved, and everything that is due then has happened.

        If another thread is taking a step, wait for that one instead.
        """
        beside, followed = Wait(step.horizon), current()
        self._beside.append(beside)
        try:
            if followed is not None and self._stepping.acquire(blocking=False):
                self._take_step(followed[1], step)
            elif followed is not None:
                self.driver.wait(followed[1], beside)
        finally:
            self._beside.remove(beside)

    def _take_step(self, thread: FollowedThread, step: Step) -> None:
        self.driver.end_local_jumps()
        self._step = step
        try:
            if not self._is_stopping:
                self.driver.wait(thread, step)
        finally:
            self._step = self._no_step
            self.driver.end_local_jumps()
            self._stepping.release()
            for other in self._beside[:]:
                self.driver.wake(other)

    def _end_moment(self, goal: float) -> None:
        """Called before time moves to ``goal``."""
        file_times, now = self.driver.file_times, self.driver.now
        if file_times is not None:
            file_times.end_moment(self._looked_at, now * 1000, is_exact=goal - now >= MICROSECONDS)

    def _prepare_move(self, goal: int, due: float) -> None:
        driver = self.driver
        self._end_moment(goal)
        # An event may start a job whose Python reads the board before the instance has answered us.
        may_start_member = self._members is not None and goal == due
        # A process may wake a thread that does not wait for ``driver.moving``, so move our own clocks first. A step
        # of one microsecond only runs into a fault's guard, where the instance may not move.
        if (driver.link.is_busy or may_start_member) and goal > driver.now + 1:
            driver.set_time(goal)
            driver.restamp_files()

    def _run_then(self, finish: Callable[[], None]) -> None:
        try:
            self._run()
        finally:
            finish()

    def _run(self) -> None:
        driver = self.driver
        try:
            pause = LONGEST_PAUSE
            while True:
                driver.all_waiting.acquire(timeout=pause)
                if self._is_stopping:
                    return
                driver.rounds += 1
                with paused_collector:
                    driver.earlier_threads.look()
                    pause = self._move()
        except Exception as error:  # noqa: BLE001
            # Raise the error in the test, for example if the instance has ended. Raise it in all later waits, too.
            driver.failure = error
            driver.fail(error)

    def _move(self) -> float:
        """Look at everything, and move time as far as is allowed. Return the real seconds until the next look."""
        driver, arbiter = self.driver, self.arbiter
        if self._runnable and self._is_early and is_runnable(self._runnable):
            # One hold is enough, and a command such as `flux jobs` keeps running for many rounds.
            arbiter.note([Hold(CHANGED)])
            return max(arbiter.pause, min(arbiter.duration, PROGRAM_PAUSE))
        was_runnable, self._runnable = bool(self._runnable), 0
        self._looked_at = time.time_ns()
        progress, running = driver.progress(), [thread for thread in driver.threads[:] if thread.open_wait is None]
        has_jumped, step = driver.now != self._last_look[0], self._step
        earlier_progress = self._last_look[2]
        threads = self._look_at_threads(running, progress)
        if self._is_paused(running):
            self._slow_time.note_pause()
            step.gives_up_at = math.inf
            return LONGEST_PAUSE
        if step.gives_up_at != math.inf and time.monotonic() > step.gives_up_at:
            driver.wake(step)
            return LONGEST_PAUSE
        # While time certainly stands still, asking rank 0 would only take CPU time from the running threads.
        if not arbiter.is_running and step.force is over_none and any(each.kind != WAITING for each in threads):
            arbiter.note(threads)
            self._slow_time.measure_hold()
            return arbiter.pause if driver.link.is_busy else LONGEST_PAUSE
        if self._members is not None and self._members.may_jump_locally and has_jumped:
            # A member may be moving time by itself.
            return LEASE_PAUSE
        if self._is_early and self._has_active_program(step, progress, was_runnable=was_runnable):
            arbiter.note([Hold(CHANGED)])
            return arbiter.pause
        with driver.link.lock:
            # Until we know the state of the instance, threads must not jump locally.
            requests, due, driver.due = driver.requests, driver.due, -math.inf
            holds: list[Hold] = []
            must_ask = due <= driver.now or self._members is not None or step is not self._no_step
            if must_ask or any(thread.asked for thread in driver.threads[:]):
                driver.link.own_holds += threads
                hurries = arbiter.awaits_only_nested and not (threads or self._has_news(earlier_progress))
                due, holds = driver.look(keeps_delays=True, hurries=hurries)
            if running and not threads and not holds:
                threads = self._look_at_threads(running, progress)
            return self._apply_rule(step, holds + threads, due, requests, progress)

    def _is_paused(self, running: list[FollowedThread]) -> bool:
        """Whether a debugger stops time. A wait that is typed at the prompt of a followed thread still moves it."""
        waiting = [thread.ident for thread in self.driver.threads[:] if thread not in running]
        return is_in_debugger(waiting)

    def _apply_rule(self, step: Step, holds: list[Hold], due: float, requests: int, progress: object) -> float:
        driver, members = self.driver, self._members
        if holds and driver.now != self._last_look[0]:
            # A member has jumped locally during the look.
            return SHORTEST_PAUSE
        may_jump = all(each.kind == WAITING or step.force(each) for each in holds)
        if members is not None and may_jump:
            members.end_local_jumps()
        deadline, has_running = min(driver.next_deadline(), self._next_of_members()), driver.has_running
        if may_jump and (
            self._has_news(progress) or (members and members.check_polled_waits((progress, driver.now)))
        ):
            if not holds and members is None and step is self._no_step:
                driver.allow_local_jumps(due, requests)
            holds = [*holds, Hold(CHANGED)]
        if driver.link.is_delaying and self._is_nothing_racing(holds):
            driver.look()
            return SHORTEST_PAUSE
        how, goal = self.arbiter.move(holds, driver.now, min(due, deadline, step.horizon), due, step.force)
        if how == JUMP:
            for thread in driver.threads[:]:
                thread.asked = 0
            if step is not self._no_step and self._is_over(step, min(due, deadline)):
                step.next = min(due, deadline)
                driver.wake(step)
            elif goal == math.inf:
                self._slow_time.note_nothing_due(is_stepping=step is not self._no_step)
            else:
                return self._jump(int(goal), due, requests, progress, has_running=has_running)
            return LONGEST_PAUSE
        if how == RUN:
            self._run_to(int(goal), due)
        self._slow_time.note_hold(due, min(deadline, step.horizon), step.horizon)
        if how == RUN and goal >= min(due, deadline):
            return SHORTEST_PAUSE
        return self.arbiter.pause

    def _is_nothing_racing(self, holds: list[Hold]) -> bool:
        """Whether the delays of races must end, because nothing is on its way to a racy request."""
        # The result of a FluxExecutor's future reaches the thread that waits for it only when that thread is woken.
        if any(wait.is_released for wait in self.driver.open_waits()):
            return False
        if self._members is not None and self._members.has_released_thread:
            return False
        if not holds:
            return True
        # A wait that we cannot see may be for the delayed step, but one look is no proof of such a wait. A job that
        # has outlasted its grace period is computing, and must not make the other jobs late.
        earlier, is_running = self.arbiter.holds, self.arbiter.is_running
        return bool(earlier) and all(
            each.kind == WAITING or (is_running and each.in_job) for each in (*earlier, *holds)
        )

    @property
    def _is_early(self) -> bool:
        """Whether the holds have only just begun, so that no grace period is near its end."""
        return self.arbiter.duration < EARLY_HOLD and not self.arbiter.is_running

    def _has_active_program(self, step: Step, progress: object, *, was_runnable: bool) -> bool:
        """Whether a program of the test is running, or a thread is about to handle its output or its exit."""
        programs = self.driver.list_programs()
        has_news = bool(programs) and self._has_news(progress)
        if self._members is not None and self._members.is_last_woken_running():
            return True
        # Under force, a busy descendant may have had its grace period, and must not delay each further step.
        self._runnable = find_runnable(programs, with_descendants=step.force is over_none)
        # A program that has only just blocked is probably waiting for a response, which a look would delay.
        return has_news or bool(self._runnable) or (was_runnable and bool(programs))

    def _look_at_threads(self, running: list[FollowedThread], progress: object) -> list[Hold]:
        driver, has_members = self.driver, self._members is not None
        (now, requests, before), self._last_look = self._last_look, (driver.now, driver.requests, progress)
        if now != self._last_look[0]:
            self.arbiter.reset()
        if requests != driver.requests or not running:
            # A test that submits a thousand jobs gets a grace period for each.
            self._cpu_at_request = time.process_time()
        kinds = dict.fromkeys(running, WORKING)
        if running and progress == before:
            has_programs = has_members or bool(driver.list_programs())
            for thread in running:
                kinds[thread] = self._watch.look_at_test(
                    thread, has_programs=has_programs, has_threads=len(driver.threads) > 1, has_members=has_members
                )
        return [
            hold_of(each, kind, time.process_time() - self._cpu_at_request) for each, kind in kinds.items() if kind
        ]

    def _has_news(self, progress: object) -> bool:
        return any(wait.has_input() for wait in self.driver.open_waits()) or progress != self.driver.progress()

    def _next_of_members(self) -> float:
        return math.inf if self._members is None else self._members.next_deadline()

    def _jump(self, goal: int, due: float, requests: int, progress: object, *, has_running: bool) -> float:
        driver, step = self.driver, self._step
        self._slow_time.note_jump(goal, due)
        if self._members is not None and goal - driver.now >= MICROSECONDS:
            self._members.outsiders.warn_of_real_clocks()
        step.has_moved = True
        if goal == due:
            step.note_change()
        with driver.moving:
            if goal > driver.now:
                is_deadline = goal == driver.next_deadline()
                self._prepare_move(goal, due)
                due, is_resting = self._reach(goal, due, is_deadline=is_deadline)
                if not is_resting:
                    return 0.0
            return self._wake_next(due, requests, progress, has_running=has_running)

    def _reach(self, goal: int, due: float, *, is_deadline: bool) -> tuple[float, bool]:
        """Move the instance. Return its next timer, and whether everything is still idle."""
        driver, link = self.driver, self.driver.link
        if driver.members is None or goal == due or link.has_ended:
            due, holds = driver.look(goal, is_event=goal == due, is_deadline=is_deadline)
            return due, not (holds or link.is_delaying)
        # No timer expires, so only a fault could wake a process. With members, a look precedes the next jump anyway.
        is_same = link.move_quietly(goal) == due
        driver.set_time(link.reached)
        return due, is_same and link.reached == goal

    def _is_over(self, step: Step, deadline: float) -> bool:
        now = self.driver.now
        is_beyond = step.stops_short and (deadline > step.horizon or deadline == math.inf)
        return deadline > now and (is_beyond or step.has_moved or now >= step.horizon)

    def _wake_next(self, due: float, requests: int, progress: object, *, has_running: bool) -> float:
        driver, step = self.driver, self._step
        has_news = self._has_news(progress)
        if not has_news and due <= driver.now < driver.next_deadline():
            if driver.link.poller:
                self.crawl.note_script(driver.link.poller, driver.link.poll_length)
            driver.look(is_event=True, wakes=True, keeps_delays=True)
            return 0.0
        furthest = min(due, step.horizon, driver.now + step.reach)
        # Only the first waiter of a step gets a lease. If several are due, the first may meet the condition.
        step.note_change()
        if self._members is None or (not has_news and driver.next_deadline() <= driver.now):
            driver.allow_local_jumps(min(furthest, driver.now + step.thread_reach, self._next_of_members()), requests)
            if not has_news and not self._wake_thread():
                return 0.0
            return SHORTEST_PAUSE if has_running else LONGEST_PAUSE
        if has_news:
            return 0.0
        limit = driver.now if driver.link.is_delaying else min(furthest, driver.next_deadline())
        is_woken = self._members.wake_first(driver.now, limit)
        self._last_look = (driver.now, *self._last_look[1:])
        return SHORTEST_PAUSE if is_woken else 0.0

    def _wake_thread(self) -> bool:
        """Wake the first thread of the test that is due. Return whether there is one."""
        driver = self.driver
        for thread in driver.threads[:]:
            if (wait := thread.open_wait) is not None and driver.deadline_of(wait) <= driver.now:
                driver.wake(wait)
                return True
        return False

    def _run_to(self, goal: int, due: float) -> None:
        """Let time pass at real speed. Expired waits end in no particular order."""
        driver = self.driver
        # A hold may do anything, and a stretched wait would now cost real time. This also ends local jumps.
        driver.share_event()
        with driver.moving:
            if goal > driver.now:
                self._prepare_move(goal, due)
                driver.link.own_holds += [each for each in self.arbiter.holds if each.pid == os.getpid()]
                due, _ = driver.look(goal, is_event=True, keeps_delays=True)
            while due <= driver.now:
                due, _ = driver.look(is_event=True, wakes=True, keeps_delays=True)
            driver.wake_due(most=None)
            if self._members is not None:
                self._members.wake_all(driver.now)
            if (step := self._step) is not self._no_step:
                driver.wake(step)
        self._last_look = (driver.now, *self._last_look[1:])
