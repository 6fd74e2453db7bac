"""Find the holds of followed threads that are not in one of our waits, in the test and in members."""

from __future__ import annotations

import sys
import threading
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from pytest_flux.clock import thresholds
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.packages import is_real
from pytest_flux.clock.holds import CHANGED, WAITING, WORKING, Hold
from pytest_flux.clock.inspection.descriptions import USE_THE_CLOCK
from pytest_flux.clock.inspection.thread_states import (
    NETWORK,
    PASSIVE,
    RUNNING,
    SOCKET,
    UNKNOWN,
    UNTIMED,
    read_thread,
    state_of,
)
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.following.wait import FollowedThread


class ThreadWatch:
    """Looks at threads repeatedly, as ``ProcessWatch`` looks at processes."""

    def __init__(self) -> None:
        # The CPU time of each thread, and since when it has been the same.
        self._seen: dict[int, tuple[float, float]] = {}

    def _kind_of(self, thread_id: int, state: str, cpu: float, idle: Mapping[str, float]) -> str:
        """``idle`` has the states that hold nothing, each with the seconds for which it must have lasted."""
        if state not in idle:
            return WORKING if state == RUNNING else WAITING
        before, since = self._seen.get(thread_id, (-1.0, 0.0))
        if cpu != before:
            self._seen[thread_id] = cpu, time.monotonic()
            return WORKING if state == UNKNOWN else CHANGED
        return CHANGED if time.monotonic() - since < idle[state] else ""

    def look_at_member(self, pid: int, thread_id: int, *, has_socket_timeouts: bool) -> list[Hold]:
        """The hold of a thread in a process that rank 0 has found blocked."""
        state, cpu = read_thread(pid, thread_id) or (PASSIVE, 0.0)
        if has_socket_timeouts and (state in (SOCKET, NETWORK) or _accepts(pid, thread_id)):
            kind = WAITING
        elif state in UNTIMED and state != NETWORK:
            kind = ""
        else:
            # Linux does not show why a thread is blocked while it is falling asleep or waking up.
            kind = self._kind_of(thread_id, state, cpu, dict.fromkeys((NETWORK, UNKNOWN), thresholds.PEER_ANSWER))
        return [Hold(kind, pid, thread_id, cpu, pid)] if kind else []

    def look_at_test(
        self, thread: FollowedThread, *, has_programs: bool, has_threads: bool, has_members: bool
    ) -> str:
        """The kind of hold of a thread of the test, if any. It is only idle if we watch what could wake it."""
        if thread.is_in_our_code:
            return WORKING
        idle = dict.fromkeys(UNTIMED if has_members else (), thresholds.PEER_ANSWER) | {UNKNOWN: thresholds.QUIET}
        if has_programs or has_threads:
            idle[PASSIVE] = 0.0
        # Without /proc, use the CPU time of all threads but the caller. The two clocks cannot be read at the same
        # moment, so round their difference.
        found = read_thread(os.getpid(), thread.native_id)
        state, cpu = found or (UNKNOWN, round(time.process_time() - time.thread_time(), 3))
        kind = self._kind_of(thread.native_id, state, cpu, idle)
        return WAITING if not kind and state == UNKNOWN and not has_programs else kind


def _accepts(pid: int, thread_id: int) -> bool:
    return b"_accept" in process_table.read_file(f"{pid}/task/{thread_id}", "wchan")


def hold_of(thread: FollowedThread, kind: str, cpu: float) -> Hold:
    """The hold of a thread of the test. If it waits, that includes the line at which it does."""
    pid, name = os.getpid(), getattr(threading._active.get(thread.ident), "name", "")  # type: ignore[attr-defined]
    hold = Hold(kind, pid, thread.native_id, cpu, thread.native_id, owner=f"thread {name!r}")
    if kind != WAITING:
        return hold
    with paused_collector:
        frame = sys._current_frames().get(thread.ident)
        place = f" at {frame.f_code.co_filename}:{frame.f_lineno}" if frame else ""
    return hold._replace(reason=f"is waiting for {state_of(pid, thread.native_id)}{place}", remedy=USE_THE_CLOCK)


def has_unfollowed_thread(followed: Collection[FollowedThread | threading.Thread]) -> bool:
    """Whether a thread of the user that does not follow the clock may still act by itself."""
    known = {thread.ident for thread in followed}
    others = (each for each in threading.enumerate() if each.ident not in known and not belongs_to_tool(each))
    return any(state_of(os.getpid(), each.native_id or 0) != PASSIVE for each in others)


def belongs_to_tool(thread: threading.Thread) -> bool:
    """Whether a thread runs a function of this package, of the test runner or of one of its plugins."""
    function = getattr(thread, "_target", None) or getattr(thread, "function", None)
    module = getattr(function or type(thread), "__module__", None) or ""
    return is_real(module) or module.startswith("pytest_")
