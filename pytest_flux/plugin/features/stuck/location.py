"""Find the lines of the user's code at which a test waits."""

from __future__ import annotations

import gc
import inspect
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from itertools import dropwhile
from traceback import walk_stack, walk_tb
from types import CoroutineType, FrameType, TracebackType

import pytest

from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.packages import TOOLS
from pytest_flux.plugin.session import pytest_private
from pytest_flux.system.unpatched import open

_NOT_THE_USERS = {*TOOLS, *sys.stdlib_module_names, "__main__", "__channelexec__", "anyio", "trio"}
_FIRST, _LAST = 3, 2
_MOST_THREADS = 5

Calls = list[tuple[FrameType, int]]
"""Frames with their line numbers, from the outermost one of the user's."""


def of_thread(item: pytest.Item, thread: int) -> Calls:
    """The present calls of a test that runs in another thread."""
    # clock/patching/debuggers.py explains why the collector must not run.
    with paused_collector:
        return _from_user(item, [*reversed(list(walk_stack(sys._current_frames()[thread]))), *_awaiting(item)])


def of_traceback(item: pytest.Item, traceback: TracebackType | None) -> Calls:
    """The calls in which a test was interrupted, or has failed."""
    return _from_user(item, list(walk_tb(traceback)))


def describe_other_threads(item: pytest.Item, thread: int) -> list[str]:
    """The innermost line of the user's code in each thread except ``thread``, which may be waiting for them."""
    with paused_collector:
        frames = sys._current_frames()
        others = [each for each in threading.enumerate() if each.ident != thread and each.ident in frames]
        stacks = {each.name: list(walk_stack(frames[each.ident or 0])) for each in others}
    return [f"{name}: {line}" for name, calls in stacks.items() for line in describe(item, calls)[:1]][:_MOST_THREADS]


def describe_thread(item: pytest.Item, thread: threading.Thread) -> list[str]:
    """The present calls of a thread in the user's code, or else its innermost call."""
    with paused_collector:
        frame = sys._current_frames().get(thread.ident or 0)
        calls = [] if frame is None else [*reversed(list(walk_stack(frame)))]
    return describe(item, calls) or [_describe_call(item, *call) for call in calls[-1:]]


def _awaiting(item: pytest.Item) -> Iterator[tuple[FrameType, int]]:
    """The frames of a suspended async test, which are on no thread's stack."""
    function = inspect.unwrap(getattr(item, "function", object))
    if inspect.iscoroutinefunction(function):
        for each in gc.get_objects():
            if type(each) is CoroutineType and each.cr_code is function.__code__ and not each.cr_running:
                awaited: object = each
                while isinstance(awaited, CoroutineType) and (frame := awaited.cr_frame) is not None:
                    yield frame, frame.f_lineno
                    awaited = awaited.cr_await


def _from_user(item: pytest.Item, calls: Calls) -> Calls:
    # Whatever has called the phase is a plugin, such as flaky, even if we do not know its name.
    start = next((index for index, (frame, _) in enumerate(calls) if pytest_private.is_phase(frame)), 0)
    return list(dropwhile(lambda call: not _is_user_code(item, call[0]), calls[start:]))


def _is_user_code(item: pytest.Item, frame: FrameType) -> bool:
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return frame.f_code.co_filename == str(item.path) or not (
        package in _NOT_THE_USERS or package.startswith("pytest_")
    )


def describe(item: pytest.Item, calls: Calls) -> list[str]:
    """A line for each of the first and last calls in the user's code, and for the test function itself."""
    calls = [(frame, number) for frame, number in calls if _is_user_code(item, frame)]
    test_code = getattr(inspect.unwrap(getattr(item, "function", object)), "__code__", None)
    lines: list[str] = []
    for index, (frame, number) in enumerate(calls):
        if index < _FIRST or index >= len(calls) - _LAST or frame.f_code is test_code:
            lines.append(_describe_call(item, frame, number))
        elif lines[-1] != "...":
            lines.append("...")
    return lines


def _describe_call(item: pytest.Item, frame: FrameType, number: int) -> str:
    path = frame.f_code.co_filename
    place = path.removeprefix(f"{item.config.invocation_params.dir}/")
    return f"{place}:{number} in {frame.f_code.co_name}: {_source_line(path, number)}"


def _source_line(path: str, number: int | None) -> str:
    """Like ``linecache.getline``, which would use the test's fake files."""
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        return next((line.strip() for index, line in enumerate(file, 1) if index == number), "")
    return ""
