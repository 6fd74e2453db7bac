"""Find the processes for which a thread is waiting, from its calls and from its system call."""

from __future__ import annotations

import gc
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from traceback import walk_stack
from types import CoroutineType, FrameType
from typing import Any

from pytest_flux.system import process_table, unpatched

# Not poll(): a test may merely check that a server is alive.
_WAITS = ("wait", "communicate", "join")


def among(pids: set[int], thread: int, native_thread: int) -> set[int]:
    """Those of ``pids`` for which a thread waits in any way that we can see."""
    return pids & (in_libraries(thread) | in_kernel(native_thread, pids))


def for_threads_or_futures(thread: int) -> set[object]:
    """The thread that a thread is joining, or the future for which it waits."""
    frames = _frames_of(thread)
    futures = _objects(frames, "concurrent.futures._base", ["result", "exception"])
    return {*_objects(frames, "threading", ["join"]), *futures}


def has_timeout(thread: int) -> bool:
    """Whether a thread is in a wait of the standard library that will end by itself."""
    return any(
        frame.f_globals.get("__name__") in ("subprocess", "threading", "multiprocessing.process")
        and frame.f_code.co_name in _WAITS
        and frame.f_locals.get("timeout") is not None
        for frame in _frames_of(thread)
    )


def in_subprocess(thread: int) -> set[int]:
    """The processes for which a thread waits in the module ``subprocess``."""
    return {process.pid for process in _objects(_frames_of(thread), "subprocess", _WAITS)}


def in_libraries(thread: int) -> set[int]:
    """The processes for which a thread waits in the standard library, also through other threads or coroutines."""
    frames = _frames_of(thread)
    modules = {frame.f_globals.get("__name__") for frame in frames}
    for joined in list(_objects(frames, "threading", ["join"])):
        frames += _frames_of(joined.ident)
    if "concurrent.futures._base" in modules or "asyncio.base_events" in modules:
        for other in map(_frames_of, sys._current_frames()):
            if any(_objects(other, "concurrent.futures.thread", ["run"])):
                frames += other
    if "asyncio.base_events" in modules:
        frames += [frame for each in gc.get_objects() if type(each) is CoroutineType and (frame := each.cr_frame)]

    processes = [
        process
        for module in ("subprocess", "asyncio.subprocess", "multiprocessing.process")
        for process in _objects(frames, module, _WAITS)
    ]
    # An executor that is being shut down serves no later test, and its busy workers would keep Python from exiting.
    for executor in _objects(frames, "concurrent.futures.process", ["shutdown"]):
        processes += (getattr(executor, "_processes", None) or {}).values()
    pids = set()
    for process in processes:
        # A process of multiprocessing may have been closed meanwhile.
        with suppress(ValueError):
            pids.add(process.pid)
    return pids


def in_kernel(native_thread: int, children: Collection[int]) -> set[int]:
    """Those ``children`` whose exit or output a thread is blocked on, as in ``os.system()``. This needs /proc."""
    task = f"self/task/{native_thread}"
    function, call = process_table.read_file(task, "wchan"), process_table.read_file(task, "syscall").split()
    if len(call) < 2:
        return set()
    argument = int(call[1], 16)
    if b"do_wait" in function:
        return {argument}.intersection(children)
    if b"pipe_read" in function:
        pipe = process_table.open_files(native_thread, [str(argument)])
        return {pid for pid in children if pipe & process_table.open_files(pid, ["1", "2"])}
    return set()


def _frames_of(thread: int) -> list[FrameType]:
    innermost = sys._current_frames().get(thread)
    return [] if innermost is None else [frame for frame, _ in walk_stack(innermost)]


def _objects(frames: list[FrameType], module: str, methods: Collection[str]) -> Iterator[Any]:
    """The objects on which one of these methods of a module is being called."""
    for frame in frames:
        # run() uses our copy of subprocess.
        name = str(frame.f_globals.get("__name__")).removeprefix(f"{unpatched.__name__}.")
        is_wanted = name == module and frame.f_code.co_name in methods
        if is_wanted and (found := frame.f_locals.get("self")) is not None:
            yield found
