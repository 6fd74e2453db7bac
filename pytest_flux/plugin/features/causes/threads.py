"""Findings about the test's threads: those that die, of which pytest warns only afterwards, and deadlocks."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from traceback import walk_stack
from types import FrameType

from pytest_flux import findings
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.threads import belongs_to_tool
from pytest_flux.findings.exceptions import of_thread
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import _thread, os

_MOST_THREADS = 4


@contextmanager
def reporting_deaths() -> Iterator[None]:
    """Wrap ``threading.excepthook`` during a with statement, unless the tested code has installed its own."""
    previous = threading.excepthook

    def hook(arguments: threading.ExceptHookArgs) -> None:
        if finding := of_thread(arguments):
            findings.report(finding)
        previous(arguments)

    # pytest's hook is a partial function.
    module = str(getattr(getattr(previous, "func", previous), "__module__", ""))
    if previous is threading.__excepthook__ or "pytest" in module:
        threading.excepthook = hook
    try:
        yield
    finally:
        # pytest or a fixture may have installed a hook of its own meanwhile.
        if threading.excepthook is hook:
            threading.excepthook = previous


def find_deadlock() -> Iterator[findings.Finding]:
    """Look, from a thread of ours, whether every thread of the test waits for another one without a timeout."""
    threads = [
        each for each in threading.enumerate() if each.ident != _thread.get_ident() and not belongs_to_tool(each)
    ]
    with paused_collector:
        frames = sys._current_frames()
        waits = [_endless_wait(each, frames[each.ident]) for each in threads if each.ident in frames]
    if threading.main_thread() in threads and all(waits):
        rest = "no thread is left that could continue" if waits[1:] else "there is no other thread to end the wait"
        yield findings.Finding("deadlock", f"{', '.join(waits[:_MOST_THREADS])}, and {rest}{_pending_callbacks()}")


def _pending_callbacks() -> str:
    """Flux's bindings keep each future alive until its callback has returned."""
    count = len(getattr(sys.modules.get("flux.future"), "_THEN_HANDLES", ()))
    return f"\npending then() callbacks in this process, which only reactor_run() calls: {count}" if count else ""


def _endless_wait(thread: threading.Thread, innermost: FrameType) -> str:
    """Describe a thread's wait if only another thread can end it."""
    stack = [(str(frame.f_globals.get("__name__")).partition(".")[0], frame) for frame, _ in walk_stack(innermost)]
    calls = [frame for package, frame in stack if package == "threading" and frame.f_code.co_name in ("wait", "join")]
    if calls:
        what, is_endless = "an event, queue, future or thread", calls[-1].f_locals.get("timeout") is None
    else:
        # Our virtual waits have no timeout either, and other processes share the locks of multiprocessing.
        is_foreign = stack[0][0] not in ("pytest_flux", "multiprocessing")
        what, is_endless = "a lock that is already held", is_foreign and _waits_for_lock(thread, innermost)
    theirs = (
        frame for package, frame in stack if package not in sys.stdlib_module_names and package != "pytest_flux"
    )
    frame = next(theirs, None)
    wait = "is idle" if frame is None else f"waits for {what} at {frame.f_code.co_filename}:{frame.f_lineno}"
    return f"thread {thread.name!r} {wait}" if is_endless else ""


def _waits_for_lock(thread: threading.Thread, innermost: FrameType) -> bool:
    """Whether a thread waits in this frame for a lock, without a timeout."""
    # After a fork, Python may still have the parent's id for the main thread.
    task = f"self/task/{os.getpid() if thread is threading.main_thread() else thread.native_id}"
    instruction = innermost.f_lasti
    return (
        b"futex" in process_table.read_file(task, "wchan")
        # The fourth argument of futex() is its timeout.
        and process_table.read_file(task, "syscall").split()[4:5] == [b"0x0"]
        # The thread may run while we read, and then those files describe another wait.
        and sys._current_frames().get(thread.ident or 0) is innermost
        and innermost.f_lasti == instruction
    )
