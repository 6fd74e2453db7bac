"""Move the time of an instance as the threads of this process need it (:meth:`InstanceClock.follow`).

A tool that asks for its jobs once a minute spends its life in ``time.sleep(60)``. In a test, that minute must take no
real time, but everything that the instance does in it must have happened. So the question is: when may time move on?

*When every followed thread waits.* The followed threads are the one that enters the with statement, and those that
followed threads start. A thread waits in ``sleep``, in a wait of `threading`, `queue`, `selectors` (which asyncio
uses) or `zmq`, or for a response of a broker. ``patches.py`` replaces these waits, so we know of each thread
whether it runs, and until when it wants to wait. A thread counts as running from the moment at which somebody wakes
it, not only when the system lets it run: otherwise time could move in between.

*To where?* To the earliest deadline of these threads, or to the next timer of the instance if that is due earlier.
Before time moves, the instance comes to rest (``clock.next``). If a thread has received a response by then, time does
not move.

*Must we ask the instance each time?* No. The instance tells us when its next timer is due. Up to that moment, this
process can move its own time without asking, unless somebody sends a request that may change when the timer is due.
The instance catches up before the next request. So a poll costs one request, and a wait without a request costs
microseconds.

*What of threads that poll ten times a second?* If nothing has happened for a while, they poll less often: short waits
become longer, up to a tenth of the time since the last event. As soon as something happens, waits have their own
length again.

*What if a thread waits elsewhere?* It may wait for a program such as `flux submit`, in a lock, or for a socket. We do
not know of such waits, so that thread seems to run. Time stands still, until neither this process nor the programs
that it or the instance have started have used the processor for a moment (``_GRACE``). Then nobody is going to do
anything before time moves. So `flux job wait` in a program gets its answer, and `flux submit` has the time to start.
"""

from __future__ import annotations

import math
import os
import select
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from pytest_flux.system import process_table
from pytest_flux.system.waiting import real_time

if TYPE_CHECKING:
    from pytest_flux.client import Flux

MICROSECONDS = 1_000_000

_GRACE = 0.03
"""Seconds of real time without activity after which a thread that waits elsewhere no longer stops time."""

_NOTHING = 0.001
"""Processes that use less processor time than this, in seconds, within _GRACE count as idle."""

_PATIENCE = 0.5
"""Seconds of real time in which nothing happens, and nothing is due, after which the wait of a test fails."""

_PROMPT, _LONG = 100, 2
"""Milliseconds of real time that a thread waits for a response before it counts as waiting.

The first is for requests that are answered at once, the second for others. Most responses arrive within this time, so
that the thread never counts as waiting.
"""

_SHORT = MICROSECONDS
"""A thread that waits for less than this time, in microseconds, counts as polling."""

_LOOKS = 100
"""The number of short waits without an event after which threads poll less often."""

_LONGEST_LOOK = 60 * MICROSECONDS

_READING = frozenset(
    {
        *(
            "attr.get",
            "attr.list",
            "clock.now",
            "config.get",
            "job-info.lookup",
            "job-list.job-stats",
            "job-list.list",
        ),
        *("job-list.list-id", "job-manager.queue-list", "job-manager.queue-status", "kvs.getroot", "kvs.lookup"),
        *("kvs.lookup-plus", "resource.status", "sched.resource-status"),
    }
)
"""Requests that only read, so they cannot change when the next timer of the instance is due."""

_new_lock = threading.Lock
_start, _join, _sleep, _monotonic = threading.Thread.start, threading.Thread.join, time.sleep, time.monotonic


class NothingDue(Exception):
    """Every thread waits without a limit, and the instance has nothing to do: the test would wait for ever."""

    __module__ = "pytest_flux.faults"


class FollowedThread:
    """A thread whose clock is that of an instance.

    It waits on ``gate``, a locked lock, or on ``descriptors`` and ``bell``. ``deadline`` is in microseconds since the
    epoch, infinite if there is none.
    """

    def __init__(self, follower: Follower) -> None:
        self.follower = follower
        self.gate = _new_lock()
        self.gate.acquire()
        self.bell: tuple[int, int] | None = None
        self.is_waiting = self.is_beginning = False
        self.deadline = math.inf
        # If nothing happens, a thread that polls wakes only at this deadline, which may be after ``deadline``.
        self.idle_deadline = math.inf
        # The length of the last wait, in microseconds.
        self.length = 0.0
        self.events = 0
        self.descriptors: Collection[int] = ()
        # The number of requests without a response so far, and how long to wait for a response: _PROMPT or _LONG.
        self.asked = 0
        self.is_asking = False
        self.patience = 0
        self.error: BaseException | None = None
        self.done = threading.Event()

    def fileno(self) -> int:
        """A descriptor that becomes readable when the wait is over."""
        if self.bell is None:
            self.bell = os.pipe()
        return self.bell[0]

    def ring(self) -> None:
        """Make the descriptor readable."""
        self.fileno()
        assert self.bell is not None
        os.write(self.bell[1], b"x")

    def silence(self) -> None:
        """Undo :meth:`ring`."""
        if self.bell is not None and _has_input((self.bell[0],)):
            os.read(self.bell[0], 16)

    def has_input(self) -> bool:
        """Whether one of the descriptors that the thread waits for has input."""
        return bool(self.descriptors) and _has_input(self.descriptors)

    def check(self) -> None:
        """Raise the error with which the thread was woken."""
        error, self.error = self.error, None
        if error is not None:
            raise error

    def close(self) -> None:
        """Close the descriptors."""
        if self.bell is not None:
            for descriptor in self.bell:
                os.close(descriptor)
            self.bell = None


def _has_input(descriptors: Collection[int]) -> bool:
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


class Follower:
    """Moves time when all followed threads wait. ``now`` is in microseconds since the epoch.

    ``flux`` is a connection that nobody else uses. ``shift`` moves the clocks of this process.
    """

    def __init__(self, flux: Flux, now: int, shift: Callable[[int], None]) -> None:
        # Reentrant: while a thread holds the lock, the garbage collector may call a finalizer that also needs it.
        self.lock = threading.RLock()
        self.is_over = False
        # Whether a fault delays the instance's answers. If so, the instance must catch up with the time of this
        # process before each request, even if the request only reads.
        self.is_answered_late = False
        self.now = now
        self.uri = flux.uri
        # The values of the monotonic clocks at the start of ``with follow()``, by name.
        self.clocks: dict[str, Any] = {}
        self._begin, self._end = now, 0.0
        self._flux = flux
        self._shift = shift
        self._threads: set[FollowedThread] = set()
        self._waiting = 0
        self._waits = 0
        # When the next timer of the instance is due (-inf if we must ask), and whether our time is ahead of the
        # instance's.
        self._due = -math.inf
        self._is_ahead = False
        self._requests = self._readings = 0
        # The number of events, the time of the last one, and the number of short waits since then.
        self.events = 0
        self._last_event = now
        self._looks = 0
        # Locked while time moves. A thread that gets a response during the move waits for this lock: otherwise it
        # would still see the old time.
        self._moving = _new_lock()
        # Locked while the connection is used.
        self._asking = _new_lock()
        # Released when all threads wait.
        self._rest = _new_lock()
        self._rest.acquire()
        self._children = process_table.children()
        self._is_busy = self._has_started = False
        self._idle_since: float | None = None
        # A lock that is held while a fault ends the instance; None if there is no such fault.
        self._ending: threading.Lock | None = None
        # The error after which time no longer moves.
        self._failure: BaseException | None = None
        self.leader = self.add()
        self._mover = threading.Thread(target=self._run, name="flux-clock", daemon=True)

    def passed(self) -> int:
        """Microseconds since the start of ``with follow()``. After the end of the block, real time is counted."""
        later = int((_monotonic() - self._end) * MICROSECONDS) if self._end else 0
        return self.now - self._begin + later

    # -- threads

    def add(self) -> FollowedThread:
        """Follow a new thread, which counts as running."""
        thread = FollowedThread(self)
        with self.lock:
            self._threads.add(thread)
            self.note_event()
        return thread

    def remove(self, thread: FollowedThread) -> None:
        """Forget a thread, because it ends."""
        with self.lock:
            self._threads.discard(thread)
            self.note_event()
            self._notice_rest()
        thread.close()

    def after(self, seconds: float | None) -> float:
        """The time in ``seconds`` seconds from now, in microseconds since the epoch. Infinite for None."""
        return math.inf if seconds is None else self.now + math.ceil(max(seconds, 0.0) * MICROSECONDS)

    def begin_wait(self, thread: FollowedThread, deadline: float, descriptors: Collection[int] = ()) -> bool:
        """Record that a thread begins to wait. Return False if it need not wait. The caller must hold ``lock``."""
        thread.is_beginning = True
        thread.is_waiting, thread.deadline, thread.descriptors = True, deadline, descriptors
        if not descriptors:
            thread.asked = 0
        self._look(thread)
        self._waiting += 1
        self._waits += 1
        if self.is_over and deadline != math.inf:
            self.wake(thread)
        self._notice_rest()
        thread.is_beginning = False
        can_end = bool(descriptors) and deadline == math.inf
        if thread.is_waiting and self._failure is not None and not can_end and not self.is_over:
            # Time no longer moves, so this wait might never end. Only input can still come.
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
        """Wait in the current thread until :meth:`wake`."""
        try:
            thread.gate.acquire()
        except BaseException:
            # A signal handler has raised an error.
            with self.lock:
                if thread.is_waiting:
                    self.end_wait(thread)
                else:
                    thread.gate.acquire(blocking=False)
            raise
        thread.check()

    def sleep(self, thread: FollowedThread, seconds: float) -> None:
        """See time.sleep."""
        with self.lock:
            must_wait = self.begin_wait(thread, self.after(seconds))
        if must_wait:
            self.block(thread)

    def wait_for_input(
        self,
        thread: FollowedThread,
        poll: select.poll,
        timeout: float | None,
        descriptors: Collection[int],
        *,
        is_real: bool,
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
            if not self.begin_wait(thread, deadline, descriptors or (bell,)):
                return []
        try:
            poll.register(bell, select.POLLIN)
            ready = poll.poll(timeout if is_real else None)
        finally:
            with self.lock:
                self.end_wait(thread)
                thread.silence()
            poll.unregister(bell)
        with self._moving:
            thread.check()
        return [each for each in ready if each[0] != bell]

    # -- threads that poll

    def note_event(self) -> None:
        """Record that something has happened for which a thread may be polling."""
        self.events += 1
        self._last_event, self._looks = self.now, 0

    def _look(self, thread: FollowedThread) -> None:
        thread.idle_deadline = thread.deadline
        length, before = thread.deadline - self.now, thread.length
        if length == math.inf and thread.asked:
            # The thread waits for the response to a request. If the request does more than read, before_request() has
            # already recorded an event.
            pass
        elif length >= _SHORT:
            # Record an event: before this wait, the thread may have done something for which another thread polls.
            # But if the wait is as long as the previous one, the thread only polls, too.
            thread.length = length
            if length == math.inf or length != before:
                self.note_event()
        else:
            self._looks += 1
            if self._looks > _LOOKS:
                pause = min((self.now - self._last_event) // 10, _LONGEST_LOOK)
                thread.idle_deadline = max(thread.deadline, self.now + pause)
        thread.events = self.events

    def _deadline_of(self, thread: FollowedThread) -> float:
        return thread.idle_deadline if thread.events == self.events else thread.deadline

    # -- requests

    def before_request(self, thread: FollowedThread | None, topic: str) -> None:
        """Prepare the instance for a request; ``thread`` is None if the current thread is not followed."""
        is_reading = topic in _READING and not self.is_answered_late
        if thread is not None:
            thread.asked += 1
            thread.patience = _PROMPT if is_reading else _LONG
        if is_reading:
            self._readings += 1
            return
        with self.lock:
            self._requests += 1
            self._due = -math.inf
            self.note_event()
        if thread is not None:
            self.catch_up()

    def catch_up(self) -> None:
        """Move the instance to the time of this process."""
        if self._is_ahead:
            with self._asking:
                self._catch_up()
                self._is_ahead = False

    def _catch_up(self) -> dict[str, Any]:
        """Let everything happen that is due by now, and return the state of the clock."""
        if self._is_ahead:
            return self._ask("advance", {"to": self.now / MICROSECONDS})
        return self._ask("next", {})

    def see(self, now: float) -> None:
        """Take over the time that the instance has told this process."""
        with self.lock:
            self._set_time(max(round(now * MICROSECONDS), self.now))

    def _ask(self, method: str, payload: dict[str, Any]) -> dict[str, Any]:
        with real_time:
            try:
                return self._flux.rpc(f"clock.{method}", payload, nodeid=0).get()
            except OSError:
                if self._ending is None:
                    raise
                with self._ending:
                    return {"now": payload.get("to", self.now / MICROSECONDS), "next": None, "busy": False}

    @contextmanager
    def outlive(self) -> Iterator[None]:
        """Stop time during a with statement that ends the instance. Afterwards, time moves without the instance."""
        self._ending = _new_lock()
        with self._ending:
            yield

    # -- moving time

    def start(self) -> None:
        """Begin to move time."""
        _start(self._mover)

    def stop(self) -> None:
        """Stop moving time. Wake the threads that wait for a deadline, because they would never reach it."""
        with self.lock:
            self.is_over, self._end = True, _monotonic()
            for thread in self._threads:
                if thread.deadline != math.inf:
                    self.wake(thread)
            if self._rest.locked():
                self._rest.release()
        _join(self._mover)

    def _notice_rest(self) -> None:
        if self._waiting == len(self._threads) and not self._leap() and self._rest.locked():
            self._rest.release()

    def _leap(self) -> bool:
        """Move only the time of this process, if a thread's deadline is before the instance's next timer."""
        goal = min(map(self._deadline_of, self._threads), default=math.inf)
        if goal >= self._due or self.is_over:
            return False
        if any(thread.descriptors and (thread.asked or thread.has_input()) for thread in self._threads):
            return False
        if goal > self.now:
            self._is_ahead = True
            self._set_time(int(goal))
        self._wake_due()
        return True

    def _wake_due(self) -> None:
        for thread in self._threads:
            if thread.is_waiting and self._deadline_of(thread) <= self.now:
                self.wake(thread)

    def _set_time(self, now: int) -> None:
        self._shift(now - self.now)
        self.now = now

    def _run(self) -> None:
        try:
            while not self.is_over:
                self._rest.acquire(timeout=_GRACE)
                with self.lock:
                    progress, all_wait = self._progress(), self._waiting == len(self._threads)
                if (all_wait and not self._has_programs()) or self._is_quiet(progress):
                    with self._asking:
                        self._move(progress)
        except Exception as error:  # noqa: BLE001
            # Raise the error in the test, for example if the instance has ended. Raise it in all later waits, too.
            self._failure = error
            self.fail(error)

    def _has_programs(self) -> bool:
        """Whether any program is running that was started by this process or by a job."""
        if self._has_started:
            self._has_started = not process_table.children() <= self._children
        return self._is_busy or self._has_started

    def note_program(self) -> None:
        """Record that this process starts a program, which may send requests to the instance."""
        self._has_started = True

    def _is_quiet(self, progress: object) -> bool:
        """Whether neither this process nor its descendants do anything for a moment."""
        before = process_table.work_of_others()
        if before is None:
            return False
        _sleep(_GRACE)
        after = process_table.work_of_others()
        if after is None or before.keys() != after.keys() or progress != self._progress():
            return False
        return sum(after.values()) - sum(before.values()) < _NOTHING

    def _progress(self) -> tuple[object, ...]:
        """A value that changes when a followed thread makes progress.

        While a thread waits for the response to a request that it has just sent, each call returns a different value.
        """
        asking = object() if any(thread.is_asking for thread in self._threads) else None
        return self._waits, self._waiting, self._requests, self._readings, asking

    def _move(self, progress: object) -> None:
        """Move time to the next deadline or event, unless a thread has made progress or has something to do."""
        with self.lock:
            if progress != self._progress():
                return
            all_wait, requests, due = self._waiting == len(self._threads), self._requests, self._due
            # Until we know the state of the instance, threads must not move the time of this process.
            self._due = -math.inf
        if self.is_over:
            return
        if due == -math.inf or any(thread.asked for thread in self._threads):
            due = self._note_state(self._catch_up())
        with self.lock:
            if progress != self._progress() or any(thread.has_input() for thread in self._threads):
                self._know(due, requests)
                return
            for thread in self._threads:
                thread.asked = 0
            goal = min([due, *(self._deadline_of(thread) for thread in self._threads if thread.is_waiting)])
        if goal == math.inf:
            self._expect_something(all_wait=all_wait)
            return
        self._idle_since = None
        with self._moving:
            if goal > self.now:
                due = self._note_state(self._ask("advance", {"to": goal / MICROSECONDS}))
            with self.lock:
                self._know(due, requests)
                self._wake_due()

    def _know(self, due: float, requests: int) -> None:
        """Remember when the next timer is due, unless a request since then may have started another timer."""
        if requests == self._requests and not self._is_busy and not self._has_started:
            self._due = due

    def _note_state(self, state: dict[str, Any]) -> float:
        """Take over the time of the instance, which is at rest. Return when its next timer is due."""
        with self.lock:
            self._is_ahead = False
            self._is_busy = state["busy"]
            self._set_time(round(state["now"] * MICROSECONDS))
            self.note_event()
        return math.inf if state["next"] is None else round(state["next"] * MICROSECONDS)

    def _expect_something(self, *, all_wait: bool) -> None:
        """Raise NothingDue in the test if nothing can end its wait."""
        now = _monotonic()
        if not all_wait or self._has_programs():
            self._idle_since = None
        elif self._idle_since is None:
            self._idle_since = now
        elif now - self._idle_since > _PATIENCE:
            self.fail(NothingDue("the test waits, but nothing more is due in the instance"))

    def fail(self, error: BaseException) -> None:
        """Raise an error in the test: in its present wait or, if it is not waiting, in its next wait."""
        with self.lock:
            self.leader.error = error
            self.wake(self.leader, error)
