"""Findings about the futures, threads and programs that the test's calls refer to.

A tool that waits for a helper which has died usually still holds its handle, and the handle knows what happened. We
follow references from the local variables of the test's calls, so objects of other tests stay out. We only read
attributes: ``poll()`` or ``exception()`` would change what the test sees later.
"""

from __future__ import annotations

import gc
import logging
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.packages import TOOLS
from pytest_flux.findings import Finding
from pytest_flux.findings.error_chain import chain_of
from pytest_flux.findings.exceptions import describe
from pytest_flux.instance.errors import of_failed_program
from pytest_flux.plugin.features.causes import errors
from pytest_flux.system import process_table, unpatched
from pytest_flux.system.unpatched import os, signal

_DEPTH = 5
_MOST_OBJECTS = 5000
_OPAQUE = (type, ModuleType, FunctionType, CodeType, FrameType, logging.Logger, str, bytes, int, float)
_START_PRECISION = 1.0
_EXIT_STATUS = 49
"""The index of a zombie's wait status in ``process_table.read_status``."""


def find(frames: Sequence[FrameType], error: BaseException | None, stderr: str) -> Iterator[Finding]:
    """Examine the objects. ``error`` is the test's own, and ``stderr`` is what pytest has captured."""
    # If Popen cannot execute a program, it keeps the exit code of the child that has tried.
    with paused_collector:
        unstarted = [frame.f_locals.get("self") for frame in frames if frame.f_code.co_name == "_execute_child"]
    # errors.py describes these commands, with their output.
    raised = [each.cmd for each in chain_of(error) if isinstance(each, unpatched.subprocess.CalledProcessError)]
    for each in _reachable(frames):
        kinds = _kinds_of(each)
        # Another thread may still be initializing the object.
        with suppress(AttributeError):
            if kinds & {"concurrent.futures._base.Future", "_asyncio.Future"}:
                if each._exception not in (None, error):
                    yield Finding("future-failed", f"a future or task has raised {describe(each._exception)}")
            elif "subprocess.CompletedProcess" in kinds and each.returncode and each.args not in raised:
                yield from errors.of_program(
                    each.args, each.returncode, stderr if each.stderr is None else each.stderr
                )
            elif "subprocess.Popen" in kinds and each.args not in raised and each not in unstarted:
                yield from _of_child(each.args, each)
                yield from _of_dead_thread_in(each)
            elif "multiprocessing.process.BaseProcess" in kinds:
                yield from _of_child(each.name, each._popen)
            elif "threading.Thread" in kinds and _has_returned(each):
                yield Finding("thread-finished", f"thread {each.name!r} is no longer running", is_guess=True)


def of_dropped_programs(since: float) -> Iterator[Finding]:
    """Examine the programs that were started after ``since``, and whose Popen only ``subprocess`` still knows."""
    for child in list(getattr(sys.modules.get("subprocess"), "_active", ())):
        if (process_table.start_time(child.pid) or 0.0) >= since - _START_PRECISION:
            yield from _of_child(child.args, child)


def commands(frames: Sequence[FrameType]) -> Iterator[str]:
    """The command lines of the programs that the test still refers to."""
    for each in _reachable(frames):
        if _kinds_of(each) & {"subprocess.CompletedProcess", "subprocess.Popen"}:
            words = getattr(each, "args", "")
            yield " ".join(map(str, words)) if isinstance(words, (list, tuple)) else str(words)


def _kinds_of(value: object) -> set[str]:
    # Compare names, because the modules need not be imported, and tests patch them.
    return {f"{kind.__module__}.{kind.__name__}" for kind in type(value).__mro__}


def _reachable(frames: Sequence[FrameType]) -> list[Any]:
    found: dict[int, object] = {}
    # clock/patching/debuggers.py explains why the collector must not run.
    with paused_collector:
        theirs = [frame for frame in frames if _is_the_tests(frame.f_globals.get("__name__"))]
        level = [value for frame in theirs for value in list(frame.f_locals.values())]
        for _ in range(_DEPTH):
            new = {
                id(each): each for each in level[:_MOST_OBJECTS] if id(each) not in found and _may_enter(type(each))
            }
            found.update(new)
            level = gc.get_referents(*new.values())
    return list(found.values())


def _may_enter(kind: type) -> bool:
    return not issubclass(kind, _OPAQUE) and _is_the_tests(kind.__module__)


def _is_the_tests(module: object) -> bool:
    # run() starts the test's programs with our copy of subprocess.
    return str(module).partition(".")[0] not in {*TOOLS, "pytest_flux"} or str(module).startswith(unpatched.__name__)


def _has_returned(thread: threading.Thread) -> bool:
    """Whether a thread has finished. That is normal for the workers of a pool."""
    is_of_pool = thread.name.startswith("ThreadPoolExecutor")
    return thread.ident is not None and thread not in threading.enumerate() and not is_of_pool


def _of_child(command: object, child: Any) -> Iterator[Finding]:  # noqa: ANN401 - a Popen of either module
    code, status = child.returncode, process_table.read_status(child.pid)
    is_unnoticed = code is None and status[:1] == [b"Z"] and len(status) > _EXIT_STATUS
    if is_unnoticed:
        code = os.waitstatus_to_exitcode(int(status[_EXIT_STATUS]))
    # Tests and timeouts send these two signals on purpose.
    if code and -code not in (signal.SIGTERM, signal.SIGKILL):
        yield of_failed_program(command, code, "")._replace(is_guess=not is_unnoticed)


def _of_dead_thread_in(child: Any) -> Iterator[Finding]:  # noqa: ANN401 - a Popen
    """``communicate()`` keeps a program's stderr to itself until the program exits."""
    printed = b"".join(child._fileobj2output.get(child.stderr, ())).decode(errors="replace")
    if exception := errors.find_thread_exception(printed):
        yield Finding("thread-died", f"a thread of process {child.pid} has raised {exception}")
