"""Replacements for ``time.sleep`` and the monotonic clocks."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable
from types import BuiltinFunctionType
from typing import Any

from pytest_flux.client import waiting
from pytest_flux.clock import thresholds
from pytest_flux.clock.following.current import Builtin, caller, current
from pytest_flux.clock.following.monotonic import continued
from pytest_flux.clock.following.packages import is_real
from pytest_flux.clock.following.stretch import EXECUTOR
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.unpatched import os

_CLOCKS = ("monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns")

_WALL_IDS, _MONOTONIC_IDS = [time.CLOCK_REALTIME], [time.CLOCK_MONOTONIC]
if os.uname().sysname == "Linux":
    # The numbers are part of the kernel's ABI, whereas Python's names for them depend on how it was built.
    _WALL_IDS += [5, 11]  # CLOCK_REALTIME_COARSE, CLOCK_TAI
    _MONOTONIC_IDS += [4, 6, 7]  # CLOCK_MONOTONIC_RAW, CLOCK_MONOTONIC_COARSE, CLOCK_BOOTTIME

_FORGETFUL = ("threading", "queue", "subprocess", "concurrent", "multiprocessing")
"""Modules that keep a deadline only during one call."""


_LONGEST_SLEEP = 9e9
"""The original sleep() raises OverflowError a little above this."""


def _replace_sleep(original: Callable[[float], None]) -> Builtin:
    def sleep(seconds: float, /) -> None:
        followed, module = current(), caller(2)
        # For invalid arguments, let the original raise its errors.
        if is_real(module) or not _is_duration(seconds):
            original(seconds)
        elif followed is None:
            (acting_for.sleep or original)(seconds)
        else:
            follower, thread = followed
            follower.sleep(thread, seconds, is_idle_poll=thread.is_executor and module == EXECUTOR)

    return Builtin(original, sleep)


def _is_duration(seconds: Any) -> bool:  # noqa: ANN401
    return (isinstance(seconds, float) or hasattr(seconds, "__index__")) and bool(0 < seconds < _LONGEST_SLEEP)


def _replace_clock(name: str, original: Callable[[], float]) -> Builtin:
    is_integer, clock = name.endswith("_ns"), name.removesuffix("_ns")

    def read() -> float:
        if is_real(module := caller(2)):
            return original()
        followed = current()
        if followed is None:
            return original() + (continued.leads[clock] if is_integer else continued.leads[clock] / 1e9)
        follower, thread = followed
        if module.partition(".")[0] not in _FORGETFUL:
            follower.monotonic.remembered.add(clock)
        thread.clock_reads += 1
        if thread.clock_reads % thresholds.SPINNING_READS == 0:
            follower.monotonic.tick()
        clocks, now = follower.monotonic, follower.now
        offset = clocks.offsets[clock]
        return clocks.nanoseconds(now) + offset if is_integer else clocks.seconds(now) + offset / 1e9

    return Builtin(original, read)


def replace_gettime(original: Callable[[int], float], read_date: Callable[[], float]) -> Builtin:
    """Replace ``clock_gettime`` or ``clock_gettime_ns``. ``read_date`` returns the wall clock in the same unit."""
    is_integer = original.__name__.endswith("_ns")
    second = 1_000_000_000 if is_integer else 1
    # Each clock has its own origin. Whole seconds keep the length of a sleep exact.
    offsets = {time.CLOCK_MONOTONIC: 0}

    def read(clock: int, /) -> float:
        if is_real(caller(2)):
            return original(clock)
        if clock in _WALL_IDS:
            return read_date()
        if clock not in _MONOTONIC_IDS or (followed := current()) is None:
            return original(clock)
        if clock not in offsets:
            offsets[clock] = math.ceil((original(clock) - original(time.CLOCK_MONOTONIC)) / second) * second
        monotonic, now = followed[0].monotonic, followed[0].now
        return offsets[clock] + (monotonic.nanoseconds(now) if is_integer else monotonic.seconds(now))

    return Builtin(original, read)


_replacements: dict[str, Builtin] = {}


def replace_clocks() -> list[Builtin]:
    """Replace the functions wherever tested code may have imported them. Leave the test's own mocks alone.

    Return the replacements of the clocks.
    """
    for name in ("sleep", *_CLOCKS):
        found = getattr(time, name)
        if isinstance(found, BuiltinFunctionType) and name not in _replacements:
            _replacements[name] = _replace_sleep(found) if name == "sleep" else _replace_clock(name, found)
    rebind({id(each.__wrapped__): each for each in _replacements.values()})
    waiting.clocks = time
    return [each for name, each in _replacements.items() if name != "sleep"]


def restore_clocks() -> dict[int, Any]:
    """Restore ``sleep``, and also the monotonic clocks unless they are ahead of the system's (``monotonic.py``).

    Return the restored functions by the ids of their replacements.
    """
    waiting.clocks = continued
    unused = [each for name, each in _replacements.items() if not continued.leads.get(name.removesuffix("_ns"))]
    rebind(originals := {id(each): each.__wrapped__ for each in unused})
    return originals


def rebind(new: dict[int, Any]) -> None:
    """In all modules of the tested code, replace the objects whose ids are the keys of ``new``."""
    for module in list(sys.modules.values()):
        if is_real(getattr(module, "__name__", None) or ""):
            continue
        try:
            # sys.modules may hold any object. A library of cffi computes its ``__dict__``, which can fail.
            names = object.__getattribute__(module, "__dict__")
        except AttributeError:
            continue
        # This test runs in C, and skips nearly all modules.
        if not new.keys().isdisjoint(map(id, list(names.values()))):
            for name, value in list(names.items()):
                if id(value) in new:
                    setattr(module, name, new[id(value)])
