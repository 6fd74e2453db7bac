"""Move the time of an instance as the threads of this process need it (:meth:`InstanceClock.follow`).

A tool that polls its jobs once a minute spends its life in ``time.sleep(60)``. In a test that minute must take no
real time, yet everything that the instance does during it must have happened.

**Followed threads** are the thread that enters ``follow()`` and the threads that followed threads start.
``patches.py`` replaces their waits, so we know which of them are waiting, and until when. A thread counts as running
from the moment it is woken, not from when the OS schedules it, because time could otherwise move in between.

**Jumps.** Time jumps when all followed threads are waiting, all brokers are idle, and all processes that the test or
the instance has started are resting (``system/activity.py``). It jumps to the earliest deadline of a thread or timer
of the instance. The instance's events come first. Then the threads that are due wake one at a time, in the order in
which they were started, so that their order does not depend on the OS. Sleeping processes come last. While
anything is working, or waiting for something that we cannot see, ``pace.py`` decides how time moves.

**Local jumps.** The instance tells us when its next timer is due. Up to that moment this process can move its own
time without asking, until it sends a request that may change the timer or starts a program. The instance catches up
before that request. So a poll costs one request, and a wait without a request costs microseconds.
"""

from __future__ import annotations

import math
import sys
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.simtime import pace
from pytest_flux.simtime.programs import Programs
from pytest_flux.simtime.stretch import Stretcher
from pytest_flux.simtime.threads import MICROSECONDS, FollowedThread, ThreadWatch, has_active_stranger, is_in_debugger
from pytest_flux.simtime.time_patches import MonotonicClocks
from pytest_flux.system.activity import RESTING, WAITING, WORKING, Activity
from pytest_flux.system.process_table import is_runnable
from pytest_flux.system.unpatched import select, time
from pytest_flux.system.waiting import real_time

if TYPE_CHECKING:
    from pytest_flux.client import Flux

_STUCK, _STUCK_BESIDE_THREADS = 0.5, 10.0
"""Real seconds after which a wait that nothing can end fails. Threads that we do not follow get longer to end it."""

_NOTICE_AFTER = 10.0
"""Seconds of real pace after which we tell the user why time does not jump."""

_PROMPT, _LONG = 100, 2
"""Real milliseconds that a thread waits for a response before it counts as waiting.

The first is for requests that are answered immediately. Most responses arrive in time, which saves a survey.
"""

_READING = frozenset(
    {
        *("attr.get", "attr.list", "clock.now", "config.get", "job-info.lookup", "job-list.job-stats"),
        *("job-list.list", "job-list.list-id", "job-manager.queue-list", "job-manager.queue-status", "kvs.getroot"),
        *("kvs.lookup", "kvs.lookup-plus", "resource.status", "sched.resource-status"),
    }
)
"""Requests that only read, and so cannot change when the next timer of the instance is due."""

_start, _join = threading.Thread.start, threading.Thread.join


class NothingDue(Exception):
    """Every thread is waiting without a timeout and the instance has nothing to do, so the test would hang."""

    __module__ = "pytest_flux.faults"


class Follower:
    """Moves time when all followed threads wait. Times are in microseconds since the epoch.

    ``flux`` is a connection that nobody else uses. ``shift`` moves the wall clock of this process.
    """

    def __init__(self, flux: Flux, now: int, shift: Callable[[int], None], *, stretch: bool = False) -> None:
        self.monotonic = MonotonicClocks()
        # Reentrant: while a thread holds the lock, the garbage collector may call a finalizer that also needs it.
        self.lock = threading.RLock()
        self.is_over = False
        # Whether a fault delays the instance's answers. If so, even a request that only reads starts a timer.
        self.is_answered_late = False
        self.now = now
        self.uri = flux.uri
        self._flux = flux
        self._shift = shift
        self._stretcher = Stretcher(now, stretches_all=stretch)
        self._threads: list[FollowedThread] = []
        self._waiting = 0
        self._waits = self._requests = self._readings = 0
        # When the next timer of the instance is due (-inf if we must ask), and whether our time is ahead of the
        # instance's.
        self._due = -math.inf
        self._is_ahead = False
        self._is_busy = False
        # Held while time moves. A thread that gets a response during the move waits for this lock, so that it does
        # not see the old time.
        self._moving = threading.Lock()
        # Held while the connection is used.
        self._asking = threading.Lock()
        # Released when all threads wait.
        self._all_waiting = threading.Lock()
        self._all_waiting.acquire()
        self.programs = Programs(flux.uri)
        self._pace = pace.Pace()
        self._watch = ThreadWatch()
        self._was_runnable = False
        self._last_look: tuple[int, int, object] = (now, 0, None)
        self._has_explained = False
        self._stuck_since: float | None = None
        # Held while a fault ends the instance; None if there is no such fault.
        self._ending: threading.Lock | None = None
        # The error after which time no longer moves.
        self._failure: BaseException | None = None
        self.leader = self.add()
        self.leader.attach()
        self._mover = threading.Thread(target=self._run, name="flux-clock", daemon=True)

    # -- threads

    def add(self) -> FollowedThread:
        """Follow a new thread, which counts as running."""
        thread = FollowedThread(self)
        with self.lock:
            self._threads = [*self._threads, thread]
            self._waits += 1
            self.note_event()
        return thread

    def remove(self, thread: FollowedThread) -> None:
        """Forget a thread that is about to exit."""
        with self.lock:
            self._threads = [other for other in self._threads if other is not thread]
            self._waits += 1
            self.note_event()
            self._notice_rest()
        thread.close()

    def after(self, seconds: float | None) -> float:
        """The time in ``seconds`` from now, rounded up to a microsecond. Infinite for None."""
        if seconds is None or seconds == math.inf:
            return math.inf
        # Ignore the rounding error in `deadline - time.monotonic()`, which depends on the uptime of the machine.
        return self.now + (max(math.ceil(seconds * MICROSECONDS - 0.02), 1) if seconds > 0 else 0)

    def begin_wait(
        self,
        thread: FollowedThread,
        deadline: float,
        descriptors: Collection[int] = (),
        *,
        is_idle_poll: bool = False,
    ) -> bool:
        """Record that a thread starts to wait. Return False if it need not wait. The caller must hold ``lock``."""
        thread.is_beginning = True
        thread.is_waiting, thread.deadline, thread.descriptors = True, deadline, descriptors
        thread.clock_reads = 0
        if not descriptors:
            thread.asked = 0
        self._stretcher.note_wait(thread, self.now, is_idle_poll=is_idle_poll)
        self._waiting += 1
        self._waits += 1
        if self.is_over and deadline != math.inf:
            self.wake(thread)
        self._notice_rest()
        thread.is_beginning = False
        can_end = (bool(descriptors) or thread.is_done is not None) and deadline == math.inf
        if thread.is_waiting and self._failure is not None and not can_end and not self.is_over:
            # Time no longer moves, so only input could end this wait.
            self.wake(thread, self._failure)
            return True
        return thread.is_waiting

    def end_wait(self, thread: FollowedThread) -> None:
        """Record that a thread runs again. The caller must hold ``lock``."""
        if thread.is_waiting:
            thread.is_waiting = False
            self._waiting -= 1

    def wake(self, thread: FollowedThread, error: BaseException | None = None) -> None:
        """End the wait of a thread. The caller must hold ``lock``."""
        if thread.is_waiting:
            self.end_wait(thread)
            thread.error = error or thread.error
            if thread.is_beginning:
                return
            if thread.descriptors:
                thread.ring()
            else:
                thread.gate.release()

    def block(self, thread: FollowedThread) -> None:
        """Block the current thread until :meth:`wake`, or until its function ``is_done`` returns true."""
        try:
            if thread.is_done is None:
                thread.gate.acquire()
            else:
                self._poll_until_done(thread)
        except BaseException:
            # A signal handler has raised an exception.
            with self.lock:
                if thread.is_waiting:
                    self.end_wait(thread)
                else:
                    thread.gate.acquire(blocking=False)
            raise
        thread.check()

    def _poll_until_done(self, thread: FollowedThread) -> None:
        pause = pace.SHORTEST_PAUSE
        while not thread.gate.acquire(timeout=pause):
            pause = min(pause * 1.1, pace.LONGEST_PAUSE)
            with self.lock:
                if thread.has_input():
                    self.wake(thread)

    def sleep(
        self,
        thread: FollowedThread,
        seconds: float | None,
        is_done: Callable[[], bool] | None = None,
        *,
        is_idle_poll: bool = False,
    ) -> None:
        """Wait for ``seconds``, or until ``is_done()`` is true. That function may be called in any thread."""
        try:
            with self.lock:
                thread.is_done = is_done
                must_wait = self.begin_wait(thread, self.after(seconds), is_idle_poll=is_idle_poll)
            if must_wait:
                self.block(thread)
        finally:
            thread.is_done = None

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
        """See system/waiting.py."""
        thread.is_asking = bool(thread.asked)
        ready = poll.poll(thread.patience if thread.asked and timeout != 0 else 0)
        thread.is_asking = False
        if ready:
            thread.asked = max(thread.asked - 1, 0)
        if ready or (timeout is not None and timeout <= 0):
            return ready
        bell = thread.fileno()
        with self.lock:
            deadline = math.inf if timeout is None or is_real else self.after(timeout / 1000)
            if not self.begin_wait(thread, deadline, descriptors or (bell,), is_idle_poll=is_idle_poll):
                return []
            thread.has_real_timeout = is_real and timeout is not None
        try:
            poll.register(bell, select.POLLIN)
            ready = poll.poll(timeout if is_real else None)
        finally:
            with self.lock:
                self.end_wait(thread)
                thread.has_real_timeout = False
                thread.silence()
            poll.unregister(bell)
        with self._moving:
            thread.check()
        return [each for each in ready if each[0] != bell]

    def note_event(self) -> None:
        """Record that something has happened for which a thread may be polling."""
        self._stretcher.note_event(self.now)

    def fail(self, error: BaseException) -> None:
        """Raise an error in the test: in its current wait or, if it is not waiting, in its next wait."""
        with self.lock:
            self.leader.error = error
            self.wake(self.leader, error)

    # -- requests and programs

    def before_request(self, thread: FollowedThread | None, topic: str) -> None:
        """Prepare the instance for a request; ``thread`` is None if the current thread is not followed."""
        is_reading = topic in _READING and not self.is_answered_late
        if thread is not None:
            thread.asked += 1
            thread.patience = _PROMPT if is_reading else _LONG
        if is_reading:
            self._readings += 1
        else:
            with self.lock:
                self._requests += 1
                self._due = -math.inf
                self.note_event()
        if thread is not None and self._is_ahead and (not is_reading or topic == "clock.now"):
            with self._asking:
                while self._is_ahead:
                    self._look()

    def note_program(self, pid: int = 0) -> None:
        """Record that this process starts a program, or waits for the program ``pid``."""
        with self.lock:
            self.programs.add(pid)
            self._requests += 1
            self._due = -math.inf

    def _list_programs(self) -> list[int]:
        requests, has_running = self._requests, self._waiting < len(self._threads)
        pids = self.programs.pids()
        with self.lock:
            # A running thread may be about to start the program that it has announced.
            if not pids and not has_running and requests == self._requests:
                self.programs.may_exist = False
        return pids

    def see(self, now: float) -> None:
        """Take over a time that the instance has reported to this process."""
        with self.lock:
            self._set_time(round(now * MICROSECONDS))

    def _look(self, goal: int = 0, *, is_event: bool = False, is_deadline: bool = False) -> tuple[float, Activity]:
        """Move the instance to ``goal``, or to our time if that is later. Return its next timer and its activity.

        ``is_event`` means that something happens in the instance at the goal, and ``is_deadline`` that a thread wakes
        then. The instance stops early if a fault happens on the way. The caller must hold ``_asking``.
        """
        programs = self._list_programs()
        payload = {
            "to": max(goal, self.now) / MICROSECONDS,
            "programs": programs,
            "passive": self.programs.passive(),
        }
        state = self._ask({**payload, "first": is_deadline})
        with self.lock:
            now = round(state["now"] * MICROSECONDS)
            self._is_ahead = now < self.now
            self._is_busy = state["busy"] or bool(programs)
            self._set_time(now)
            if is_event:
                self.note_event()
        due = math.inf if state["next"] is None else round(state["next"] * MICROSECONDS)
        activity = Activity(**state["activity"])
        if now < max(goal, self.now) or (activity.state == WAITING and self.programs.recheck(activity.pid)):
            return due, Activity(WORKING)
        return due, Activity(WAITING) if activity.state == RESTING and self.programs.has_orphans else activity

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

    @contextmanager
    def outlive(self) -> Iterator[None]:
        """Stop time during a with statement that ends the instance. Afterwards, time moves without the instance."""
        self._ending = threading.Lock()
        with self._ending:
            yield

    # -- moving time

    def start(self) -> None:
        """Start the thread that moves time."""
        _start(self._mover)

    def stop(self) -> None:
        """Stop moving time. Wake the threads that wait for a deadline, because they would never reach it."""
        with self.lock:
            self.is_over = True
            self.monotonic.release()
            for thread in self._threads:
                if thread.deadline != math.inf:
                    self.wake(thread)
            if self._all_waiting.locked():
                self._all_waiting.release()
        _join(self._mover)
        # The last jumps may have been local. If the instance has ended, the test finds out for itself.
        with self._asking, suppress(OSError):
            while self._is_ahead and self._failure is None:
                self._look()

    def _notice_rest(self) -> None:
        if self._waiting == len(self._threads) and not self._jump_locally() and self._all_waiting.locked():
            self._all_waiting.release()

    def _jump_locally(self) -> bool:
        """Move only the time of this process, if a thread's deadline is before the instance's next timer."""
        goal = min(map(self._stretcher.deadline_of, self._threads), default=math.inf)
        if goal >= self._due or self.is_over:
            return False
        if any((thread.descriptors and thread.asked) or thread.has_input() for thread in self._threads):
            return False
        if goal > self.now:
            self._is_ahead = True
            self._set_time(int(goal))
        self._wake_due(most=1)
        return True

    def _wake_due(self, most: int | None) -> bool:
        due = [
            thread
            for thread in self._threads
            if thread.is_waiting and self._stretcher.deadline_of(thread) <= self.now
        ]
        for thread in due[:most]:
            self.wake(thread)
        return bool(due)

    def _set_time(self, now: int) -> None:
        if now > self.now:
            self._shift(now - self.now)
            self.monotonic.shift(now - self.now)
            self.now = now

    def _progress(self) -> tuple[int, ...]:
        """A value that changes when a followed thread waits, wakes or sends a request."""
        return self._waits, self._waiting, self._requests, self._readings

    def _run(self) -> None:
        try:
            pause = pace.LONGEST_PAUSE
            while True:
                self._all_waiting.acquire(timeout=pause)
                if self.is_over:
                    return
                pause = self._move()
        except Exception as error:  # noqa: BLE001
            # Raise the error in the test, for example if the instance has ended. Raise it in all later waits, too.
            self._failure = error
            self.fail(error)

    def _move(self) -> float:
        """Look at everything, and move time as far as is allowed. Return the real seconds until the next look."""
        with self.lock:
            progress, running = self._progress(), [thread for thread in self._threads if not thread.is_waiting]
        threads = self._look_at_threads(running, progress)
        if running and is_in_debugger(running):
            self._pace.skip()
            return pace.LONGEST_PAUSE
        if threads.state == WORKING and not self._pace.is_flowing:
            self._pace.note(threads)
            return self._pace.pause if self._is_busy else pace.LONGEST_PAUSE
        if self._pace.is_early and self._has_active_program(progress):
            # Querying the broker would only confirm this, and take CPU time from the program.
            self._pace.note(Activity(WORKING))
            return self._pace.pause
        with self._asking:
            with self.lock:
                # Until we know the state of the instance, threads must not jump locally.
                requests, due, self._due = self._requests, self._due, -math.inf
            processes = Activity()
            if due <= self.now or any(thread.asked for thread in self._threads):
                due, processes = self._look()
            if running and threads.state == processes.state == RESTING:
                threads = self._look_at_threads(running, progress)
            activity = max(processes, threads, key=lambda each: (RESTING, WAITING, WORKING).index(each.state))
            if activity.state == RESTING:
                return self._jump(due, requests, progress)
            return self._flow(due, activity)

    def _has_active_program(self, progress: object) -> bool:
        """Whether a program of the test is running, or a thread is about to handle its output or its exit."""
        programs = self._list_programs()
        with self.lock:
            has_news = bool(programs) and self._has_news(progress)
        was_runnable, self._was_runnable = self._was_runnable, any(map(is_runnable, programs))
        # A program that has only just blocked is probably waiting for a response, which a look would delay.
        return has_news or self._was_runnable or (was_runnable and bool(programs))

    def _look_at_threads(self, running: list[FollowedThread], progress: object) -> Activity:
        (now, requests, before), self._last_look = self._last_look, (self.now, self._requests, progress)
        if now != self.now:
            self._pace.reset()
        if now != self.now or requests != self._requests or not running:
            self._watch.restart()
        if not running:
            return Activity()
        if progress != before:
            return self._watch.working()
        return self._watch.look(running, has_programs=bool(self._list_programs()), has_threads=len(self._threads) > 1)

    def _has_news(self, progress: object) -> bool:
        return progress != self._progress() or any(thread.has_input() for thread in self._threads)

    def _next_deadline(self) -> float:
        return min(
            (self._stretcher.deadline_of(thread) for thread in self._threads if thread.is_waiting), default=math.inf
        )

    def _jump(self, due: float, requests: int, progress: object) -> float:
        """Jump to the next deadline or timer, because everything is resting."""
        with self.lock:
            if self._has_news(progress):
                self._remember(due, requests)
                self._pace.note(Activity(WORKING))
                return self._pace.pause
            for thread in self._threads:
                thread.asked = 0
            deadline, has_running = self._next_deadline(), self._waiting < len(self._threads)
        goal = min(due, deadline)
        self._pace.reset()
        if goal == math.inf:
            self._fail_if_stuck(has_running=has_running)
            return pace.LONGEST_PAUSE
        self._stuck_since = None
        with self._moving:
            if goal > self.now:
                if self._is_busy and goal > self.now + 1:
                    # A process may wake a thread that does not wait for ``_moving``, so move our own clocks first.
                    # A step of one microsecond only runs into a fault's guard, where the instance may not move.
                    self.see(goal / MICROSECONDS)
                due, processes = self._look(int(goal), is_event=goal == due, is_deadline=goal == deadline)
                if processes.state != RESTING:
                    return 0.0
            with self.lock:
                self._remember(due, requests)
                if not self._has_news(progress) and not self._wake_due(most=1):
                    return 0.0
        return pace.SHORTEST_PAUSE if has_running else pace.LONGEST_PAUSE

    def _flow(self, due: float, activity: Activity) -> float:
        """Let time pass no faster than real time, because something is working or waiting."""
        self._stuck_since = None
        self._pace.note(activity)
        if not self._pace.is_flowing:
            return self._pace.pause
        with self.lock:
            limit = min(due, self._next_deadline())
        goal = self.now + round(self._pace.take((limit - self.now) / MICROSECONDS) * MICROSECONDS)
        with self._moving:
            if goal > self.now:
                self._look(goal, is_event=True)
            with self.lock:
                self._wake_due(most=None)
        self._last_look = (self.now, *self._last_look[1:])
        if self._pace.duration > _NOTICE_AFTER and not self._has_explained:
            self._has_explained = True
            print(f"pytest-flux: the clock runs in real time because {pace.describe(activity)}", file=sys.stderr)
        return pace.SHORTEST_PAUSE if goal >= limit else self._pace.pause

    def _remember(self, due: float, requests: int) -> None:
        """Allow local jumps up to ``due``, unless a request or a program may start another timer."""
        if requests == self._requests and not self.programs.may_exist:
            self._due = due

    def _fail_if_stuck(self, *, has_running: bool) -> None:
        """Raise NothingDue in the test if nothing can end its wait."""
        now = time.monotonic()
        if has_running or (self._is_busy and any(thread.has_real_timeout for thread in self._threads)):
            self._stuck_since = None
        elif self._stuck_since is None:
            self._stuck_since = now
        elif now - self._stuck_since > (_STUCK_BESIDE_THREADS if has_active_stranger(self._threads) else _STUCK):
            self._stuck_since = None
            self.fail(NothingDue("the test is waiting, but nothing more is due in the instance"))
