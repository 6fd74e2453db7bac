"""The threads that follow an instance's clock, and what they do when they are not in one of our waits."""

from __future__ import annotations

import gc
import math
import sys
import threading
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from pytest_flux.system import activity, process_table, waiting
from pytest_flux.system.activity import WAITING, WORKING, Activity
from pytest_flux.system.unpatched import os, select, time

if TYPE_CHECKING:
    from types import FrameType

    from pytest_flux.simtime.follower import Follower

MICROSECONDS = 1_000_000

_PROMPTS = {"interaction": ("pdb", "pudb", "IPython"), "do_wait_suspend": ("pydevd",)}
"""The functions in which debuggers wait for their user, with the prefixes of their modules."""


class FollowedThread:
    """A thread whose clock is that of an instance.

    It waits on ``gate``, a locked lock, or on ``descriptors`` and a pipe of its own. ``deadline`` is in microseconds
    since the epoch, and infinite if there is none.
    """

    def __init__(self, follower: Follower) -> None:
        self.follower = follower
        self.gate = threading.Lock()
        self.gate.acquire()
        self.is_waiting = self.is_beginning = False
        self.deadline = math.inf
        self.has_real_timeout = False
        # These are for stretch.py.
        self.is_executor = self.was_idle_poll = False
        self.last_long_wait = 0.0
        # The descriptors that the thread waits to read, or a dictionary with the poll() flags of each.
        self.descriptors: Collection[int] = ()
        # Tells whether the wait is over, for waits that have no descriptor.
        self.is_done: Callable[[], bool] | None = None
        # The number of unanswered requests, and the real milliseconds to wait for an answer before the thread counts
        # as waiting. ``is_asking`` is true during that time.
        self.asked = 0
        self.patience = 0
        self.is_asking = False
        # The number of times that the thread has read a monotonic clock since its last wait.
        self.clock_reads = 0
        self.error: BaseException | None = None
        self.done = threading.Event()
        self.ident = self.native_id = 0
        self._real_time: dict[str, int] = {}
        self._bell: tuple[int, int] | None = None

    def attach(self) -> None:
        """Record that the current thread is this one."""
        self.ident, self.native_id = threading.get_ident(), threading.get_native_id()
        # The dictionary of a thread-local object belongs to the current thread, but other threads can read it.
        self._real_time = vars(waiting.real_time)

    @property
    def is_in_our_code(self) -> bool:
        """Whether the thread is starting, or is doing work of ours during which time must not move."""
        return not self.ident or self.is_asking or bool(self._real_time.get("depth"))

    def fileno(self) -> int:
        """A descriptor that :meth:`ring` makes readable."""
        if self._bell is None:
            self._bell = os.pipe()
        return self._bell[0]

    def ring(self) -> None:
        """Interrupt a wait for descriptors."""
        self.fileno()
        assert self._bell is not None
        os.write(self._bell[1], b"x")

    def silence(self) -> None:
        """Undo :meth:`ring`."""
        if self._bell is not None and _is_ready((self._bell[0],)):
            os.read(self._bell[0], 16)

    def has_input(self) -> bool:
        """Whether the thread is in a wait that is about to end. The caller must hold the follower's lock."""
        if not self.is_waiting:
            return False
        return self.is_done() if self.is_done is not None else bool(self.descriptors) and _is_ready(self.descriptors)

    def check(self) -> None:
        """Raise the error with which the thread was woken."""
        error, self.error = self.error, None
        if error is not None:
            raise error

    def close(self) -> None:
        """Close the pipe."""
        if self._bell is not None:
            for descriptor in self._bell:
                os.close(descriptor)
            self._bell = None


def _is_ready(descriptors: Collection[int]) -> bool:
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, descriptors[descriptor] if isinstance(descriptors, dict) else select.POLLIN)
    return bool(poll.poll(0))


class ThreadWatch:
    """Classifies followed threads that are outside our waits, as ``ProcessWatch`` classifies processes."""

    def __init__(self) -> None:
        self._cpu_at_start = time.process_time()
        self._cpu: list[float] = []
        self._active_at = time.monotonic()

    def restart(self) -> None:
        """Count CPU time from now on."""
        self._cpu_at_start = time.process_time()

    def working(self) -> Activity:
        """The result of a look at threads that are known to be working."""
        self._active_at = time.monotonic()
        return Activity(WORKING, cpu=time.process_time() - self._cpu_at_start)

    def look(self, threads: Collection[FollowedThread], *, has_programs: bool, has_threads: bool) -> Activity:
        """Classify ``threads``.

        A thread that is blocked on a lock, a pipe or a child is resting only if we watch something that could wake
        it: a program that the test has started, or another followed thread.
        """
        found = [_read(thread) for thread in threads]
        states = {state for state, _ in found}
        previous, self._cpu = self._cpu, [cpu for _, cpu in found]
        if activity.RUNNING in states:
            return self.working()
        if activity.UNKNOWN in states:
            if previous != self._cpu:
                return self.working()
            if time.monotonic() - self._active_at < activity.QUIET:
                return Activity(WORKING)
        is_passive = (has_programs and states <= {activity.PASSIVE, activity.UNKNOWN}) or (
            has_threads and states == {activity.PASSIVE}
        )
        if is_passive and previous != self._cpu:
            return self.working()
        self.restart()
        return Activity() if is_passive else Activity(WAITING)


def _read(thread: FollowedThread) -> tuple[str, float]:
    if thread.is_in_our_code:
        return activity.RUNNING, 0.0
    found = activity.read_thread(os.getpid(), thread.native_id) if process_table.has_proc() else None
    # Without /proc, use the CPU time of all threads but the caller. The two clocks cannot be read at the same moment,
    # so round their difference.
    return found or (activity.UNKNOWN, round(time.process_time() - time.thread_time(), 3))


def is_in_debugger(threads: Collection[FollowedThread]) -> bool:
    """Whether one of the threads is stopped in a debugger."""
    # Before Python 3.12, creating a frame object can start a garbage collection. If a finalizer then lets the other
    # thread return from that frame, the object points to freed memory and the interpreter crashes.
    pauses_collector = sys.version_info < (3, 12) and gc.isenabled()
    if pauses_collector:
        gc.disable()
    try:
        return _has_prompt(threads)
    finally:
        if pauses_collector:
            gc.enable()


def _has_prompt(threads: Collection[FollowedThread]) -> bool:
    frames = sys._current_frames()
    for thread in threads:
        frame: FrameType | None = frames.get(thread.ident)
        while frame is not None:
            modules = _PROMPTS.get(frame.f_code.co_name)
            if modules and str(frame.f_globals.get("__name__")).startswith(modules):
                return True
            frame = frame.f_back
    return False


def has_active_stranger(followed: Collection[FollowedThread]) -> bool:
    """Whether a thread of the user that does not follow the clock may still act by itself."""
    known = {thread.ident for thread in followed}
    for thread in threading.enumerate():
        if thread.ident not in known and not thread.name.startswith(("flux-", "pytest_timeout")):
            found = activity.read_thread(os.getpid(), thread.native_id or 0)
            if found is None or found[0] != activity.PASSIVE:
                return True
    return False
