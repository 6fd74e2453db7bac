"""Replacements for ``time.sleep`` and the monotonic clocks. time-machine moves the other clocks."""

from __future__ import annotations

import math
import sys
import threading
import time
from collections.abc import Callable
from types import BuiltinFunctionType
from typing import Any

from pytest_flux.simtime.current import Builtin, caller, current, here, is_real
from pytest_flux.simtime.stretch import EXECUTOR
from pytest_flux.simtime.threads import MICROSECONDS
from pytest_flux.system import unpatched, waiting

_CLOCKS = ("monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns")

_TICKS = 1 << 24
"""Ticks per second. Floats represent whole ticks exactly for 17 years."""

_SPINNING = 200
"""A thread that reads the clock this often without waiting is probably waiting for the clock to change."""

_LONGEST_SLEEP = 9e9
"""The original sleep() raises OverflowError a little above this."""


class MonotonicClocks:
    """The monotonic clocks of one ``with follow()`` block, which start at the values of the real ones.

    If we added virtual seconds to the real uptime as floats, the rounding would differ from run to run, and a sleep
    could measure less than its length. So the clocks count whole ticks, and each move is rounded up to a tick.
    """

    def __init__(self) -> None:
        self._start = {name: getattr(unpatched.time, name)() for name in _CLOCKS}
        self._ticks = self._nanoseconds = 0
        self._released: float | None = None

    def shift(self, microseconds: int) -> None:
        """Move the clocks forward."""
        self._ticks += -(-microseconds * _TICKS // MICROSECONDS)
        self._nanoseconds += microseconds * 1000

    def tick(self) -> None:
        """Move the clocks by the smallest amount.

        multiprocessing and others poll until the clock is *later* than their deadline, even with a timeout of 0.
        """
        self._ticks += 1
        self._nanoseconds += 1

    def release(self) -> None:
        """Let the clocks run in real time from now on, for threads that outlive the block."""
        self._released = unpatched.time.monotonic()

    def read(self, name: str) -> float:
        """The value of the clock ``time.<name>``."""
        later = 0.0 if self._released is None else unpatched.time.monotonic() - self._released
        start: float = self._start[name]
        if name.endswith("_ns"):
            return start + self._nanoseconds + int(later * 1e9)
        return (math.ceil(start * _TICKS) + self._ticks) / _TICKS + later


def _replace_sleep(original: Callable[[float], None]) -> Builtin:
    def sleep(seconds: float, /) -> None:
        thread, module = current(), caller(2)
        # For invalid arguments, let the original raise its errors.
        if thread is None or is_real(module) or not _is_duration(seconds):
            original(seconds)
        else:
            thread.follower.sleep(thread, seconds, is_idle_poll=thread.is_executor and module == EXECUTOR)

    return Builtin(original, sleep)


def _is_duration(seconds: Any) -> bool:  # noqa: ANN401
    return (isinstance(seconds, float) or hasattr(seconds, "__index__")) and bool(0 < seconds < _LONGEST_SLEEP)


def _replace_clock(name: str, original: Callable[[], float]) -> Builtin:
    def read() -> float:
        thread = here.thread
        if thread is None or waiting.real_time.depth or is_real(caller(2)):
            return original()
        thread.clock_reads += 1
        if thread.clock_reads % _SPINNING == 0:
            thread.follower.monotonic.tick()
        return thread.follower.monotonic.read(name)

    return Builtin(original, read)


class _ClockPatches:
    """Replaces the clocks and ``sleep`` in all modules, until the last followed thread has exited.

    A thread may outlive the ``with follow()`` block and still wait for a deadline that it computed inside. The real
    clocks can be hours behind that deadline, so the thread keeps our clocks, which then run in real time.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._threads = 0
        self._replaced: list[tuple[Any, str, Builtin]] = []

    def enter(self) -> None:
        """Count a new followed thread."""
        with self._lock:
            self._threads += 1

    def leave(self) -> None:
        """Record that a followed thread has exited. After the last one, restore the clocks."""
        with self._lock:
            self._threads -= 1
            if not self._threads:
                for module, name, replacement in self._replaced:
                    if vars(module).get(name) is replacement:
                        setattr(module, name, replacement.__wrapped__)
                self._replaced.clear()

    def replace(self) -> None:
        """Replace the functions wherever tested code may have imported them. Leave the test's own mocks alone."""
        new: dict[int, Builtin] = {}
        for name in ("sleep", *_CLOCKS):
            found = getattr(time, name)
            if isinstance(found, Builtin):
                new[id(found.__wrapped__)] = found
            elif isinstance(found, BuiltinFunctionType):
                new[id(found)] = _replace_sleep(found) if name == "sleep" else _replace_clock(name, found)
        with self._lock:
            for module in list(sys.modules.values()):
                if not is_real(getattr(module, "__name__", None) or ""):
                    for name, value in list(getattr(module, "__dict__", {}).items()):
                        if id(value) in new:
                            self._replaced.append((module, name, new[id(value)]))
                            setattr(module, name, new[id(value)])


clock_patches = _ClockPatches()
