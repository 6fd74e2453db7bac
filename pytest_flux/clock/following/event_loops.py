"""Read the stack of a waiting thread, to find the timers of its event loop and the line at which the tool waits.

An event loop waits only for its first timer. If that is a poll and the wait is stretched, the loop would oversleep
the others, such as that of ``asyncio.wait_for(..., 1800)``. No loop offers a public list of its timers.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Mapping
from types import FrameType
from typing import Any
from weakref import WeakKeyDictionary

from pytest_flux.clock.following.packages import BINDINGS, is_real
from pytest_flux.clock.following.wait import MICROSECONDS
from pytest_flux.clock.loops import ROUNDING

Variables = Mapping[str, Any]
Timers = tuple[object, float, list[float]]
"""A loop, its time and its deadlines, in seconds."""


def _of_asyncio(variables: Variables) -> Timers:
    loop = variables["self"]
    return loop, loop.time(), [timer.when() for timer in loop._scheduled if not timer.cancelled()]


def _of_trio(variables: Variables) -> Timers:
    runner = variables["runner"]
    deadlines = [when for when, _, scope in runner.deadlines._heap if when == scope._registered_deadline]
    return runner, runner.clock.current_time(), deadlines


def _of_flux(variables: Variables) -> Timers:
    reactor = variables["self"]
    return reactor, reactor.now(), [when for when, token, watcher in reactor.timers if token == watcher.token]


def _of_sched(variables: Variables) -> Timers:
    # If we called the scheduler's clock, it would return real time.
    return variables["self"], variables["now"], [event.time for event in variables["self"]._queue]


_ASYNCIO = ("asyncio.base_events", "_run_once")
_LOOPS: dict[tuple[object, str], Callable[[Variables], Timers]] = {
    _ASYNCIO: _of_asyncio,
    ("trio._core._run", "run"): _of_trio,
    (f"{BINDINGS}.reactor", "_iterate"): _of_flux,
    ("sched", "run"): _of_sched,
}
"""For the module and the function that run a loop, how to find its timers from the function's variables."""

_FUNCTIONS = {function for _, function in _LOOPS}

_LIBRARIES = frozenset({*sys.stdlib_module_names, "flux", "anyio", "trio", "zmq", "backoff", "tenacity"})
"""Packages that wait on behalf of a tool."""


class _History:
    """The timers of one loop as of its last wait. Lengths are in microseconds."""

    def __init__(self) -> None:
        self.lengths: dict[float, float] = {}
        self.longest_poll = 0.0

    def until_timeout(
        self, now: float, deadlines: list[float], length: float, is_short: Callable[[float], bool]
    ) -> float:
        expired = (each for when, each in self.lengths.items() if when <= now + 1 / MICROSECONDS and is_short(each))
        self.longest_poll = max([self.longest_poll, *expired])
        # No time passes between two waits, so a new timer still has its whole length.
        self.lengths = {when: self.lengths.get(when, (when - now) * MICROSECONDS) for when in deadlines}
        longest = max(self.longest_poll, length if is_short(length) else 0) + ROUNDING
        # A timer is only overdue if a callback blocks the loop.
        first = min((when for when, each in self.lengths.items() if each > longest and when >= now), default=math.inf)
        return (first - now) * MICROSECONDS


_histories: WeakKeyDictionary[object, _History] = WeakKeyDictionary()


def until_timeout(length: float, is_short: Callable[[float], bool]) -> float:
    """The microseconds until the first timer that is no poll; infinite if there is none.

    Call this before each wait that has a ``length``. A timer is a poll if it is no longer than a short one that has
    expired before, or than this wait.
    """
    for frame in _calls():
        if frame.f_code.co_name in _FUNCTIONS and (find_timers := _LOOPS.get(_name_of(frame))):
            try:
                loop, now, deadlines = find_timers(frame.f_locals)
                return _histories.setdefault(loop, _History()).until_timeout(now, deadlines, length, is_short)
            except (AttributeError, KeyError, TypeError):
                # This version of the library works differently, so any wait could be a timeout.
                return 0
    return math.inf


def find_waiting_line() -> str:
    """The innermost line of the tool's own code at which the current thread waits; empty if there is none."""
    for call in _calls():
        for frame in (*_sleeping_task(call), call):
            package = str(frame.f_globals.get("__name__")).partition(".")[0]
            if not is_real(package) and package not in _LIBRARIES:
                return f"{frame.f_code.co_filename}:{frame.f_lineno}"
    return ""


def _calls() -> Iterator[FrameType]:
    """The frames of the current thread, from the innermost one."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        yield frame
        frame = frame.f_back


def _sleeping_task(frame: FrameType) -> list[FrameType]:
    """If the frame runs asyncio's loop, the frames of the task whose timer is first, from the innermost one."""
    frames: list[FrameType] = []
    if _name_of(frame) == _ASYNCIO and (loop := frame.f_locals["self"])._scheduled:
        arguments = loop._scheduled[0]._args or ()
        for task in frame.f_globals["tasks"].all_tasks(loop):
            if any(each is not None and each is getattr(task, "_fut_waiter", None) for each in arguments):
                awaited = task.get_coro()
                while getattr(awaited, "cr_frame", None) is not None:
                    frames.insert(0, awaited.cr_frame)
                    awaited = awaited.cr_await
    return frames


def _name_of(frame: FrameType) -> tuple[object, str]:
    return frame.f_globals.get("__name__"), frame.f_code.co_name
