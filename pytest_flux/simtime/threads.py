"""What the threads of the test do when they are not in one of our waits."""

from __future__ import annotations

import sys
import threading
from collections.abc import Collection
from typing import TYPE_CHECKING

from pytest_flux.simtime import activity
from pytest_flux.simtime.activity import WAITING, WORKING, Activity
from pytest_flux.simtime.collector import paused_collector
from pytest_flux.simtime.current import is_real
from pytest_flux.simtime.pace import NETWORK_PATIENCE
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from types import FrameType

    from pytest_flux.simtime.wait import FollowedThread

_PROMPTS = {"interaction": ("pdb", "pudb", "IPython"), "do_wait_suspend": ("pydevd",)}
"""The functions in which debuggers wait for their user, with the prefixes of their modules."""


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

    def look(
        self, threads: Collection[FollowedThread], *, has_programs: bool, has_threads: bool, has_members: bool = False
    ) -> Activity:
        """Classify ``threads``.

        A thread that is blocked on a lock, a pipe or a child is resting only if we watch something that could wake
        it: a program that the test has started, or another followed thread. With members, so is a thread that
        reads from a socket without a timeout, as it would be in a member.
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
        if (
            has_members
            and activity.BLOCKED in states
            and all(activity.is_idle_thread(os.getpid(), each.native_id) for each in threads)
        ):
            if time.monotonic() - self._active_at < NETWORK_PATIENCE and previous == self._cpu:
                return Activity(WORKING)
            states = {activity.PASSIVE}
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
    with paused_collector:
        return _has_prompt(threads)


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
        if thread.ident not in known and not _belongs_to_tool(thread):
            found = activity.read_thread(os.getpid(), thread.native_id or 0)
            if found is None or found[0] != activity.PASSIVE:
                return True
    return False


def _belongs_to_tool(thread: threading.Thread) -> bool:
    """Whether a thread runs a function of this package or of the test runner."""
    function = getattr(thread, "_target", None) or getattr(thread, "function", None)
    return is_real(getattr(function, "__module__", None) or "")


def describe_threads(threads: Collection[FollowedThread]) -> str:
    """Name a thread that waits for something other than the instance, and the line at which it waits."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    thread = min(threads, key=lambda each: _read(each)[0] == activity.PASSIVE)
    with paused_collector:
        frame = sys._current_frames().get(thread.ident)
        place = f" at {frame.f_code.co_filename}:{frame.f_lineno}" if frame else ""
    awaited = activity.describe_wait(os.getpid(), thread.native_id)
    return f"thread {names.get(thread.ident, '')!r} is waiting for {awaited}{place}"
