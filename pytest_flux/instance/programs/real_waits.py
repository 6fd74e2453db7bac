"""Notice when a thread begins and ends a real sleep, or a wait for an event or a subprocess.

Patches would miss ``from time import sleep``, and a profile function makes all Python code many times slower. With
``sys.monitoring``, a place in the code that turns out to be no wait is disabled, and then runs at full speed.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from sys import monitoring
from typing import TYPE_CHECKING

from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    from types import CodeType, FrameType

type AroundWait = Callable[[FrameType], AbstractContextManager[object] | None]

_WAITS = {"Event.wait": "threading", "run": "subprocess", "Popen.wait": "subprocess"}
"""The modules of these functions. We go by names, because the test may have mocked the objects."""

_TOOL_IDS = (4, 3)
"""Those that Python has not assigned to debuggers, coverage, profilers or optimizers."""


class _Observer:
    """Follows one thread. Of nested waits, only the outermost counts."""

    def __init__(self, around_wait: AroundWait) -> None:
        self._around_wait = around_wait
        self._frame: FrameType | None = None
        self._stack = ExitStack()

    def begin(self, frame: FrameType, caller: FrameType) -> None:
        if self._frame is None and (context := self._around_wait(caller)) is not None:
            self._stack.enter_context(context)
            self._frame = frame

    def end(self, frame: FrameType) -> None:
        if frame is self._frame:
            self._frame = None
            self._stack.close()


# Monitoring applies to the whole interpreter, so all threads share one tool.
_observers: dict[int, _Observer] = {}
_tool = ExitStack()
_lock = _thread.allocate_lock()


@contextmanager
def observing(around_wait: AroundWait) -> Iterator[None]:
    """In this block, run each real wait of this thread inside ``around_wait(caller)``, unless that is None."""
    with _lock:
        if not _observers:
            _start_tool()
        _observers[_thread.get_ident()] = _Observer(around_wait)
    try:
        yield
    finally:
        with _lock:
            del _observers[_thread.get_ident()]
            if not _observers:
                _tool.close()


def _start_tool() -> None:
    tool = next((each for each in _TOOL_IDS if monitoring.get_tool(each) is None), None)
    if tool is None:
        # The waits then count as computations.
        return
    monitoring.use_tool_id(tool, "pytest-flux")
    _tool.callback(monitoring.free_tool_id, tool)
    events = monitoring.events
    callbacks: dict[int, Callable[..., object]] = {
        events.CALL: _on_call,
        events.C_RETURN: _on_end_of_call,
        events.C_RAISE: _on_end_of_call,
        events.PY_START: _on_start,
        events.PY_RETURN: _on_return,
        events.PY_UNWIND: _on_unwind,
    }
    for event, callback in callbacks.items():
        monitoring.register_callback(tool, event, callback)
    # A call of time.sleep() may have been disabled while an earlier test had patched that.
    monitoring.restart_events()
    monitoring.set_events(tool, sum(callbacks))


def _is_wait(frame: FrameType) -> bool:
    return _WAITS.get(frame.f_code.co_qualname, "") == frame.f_globals.get("__name__")


def _on_call(_code: CodeType, _offset: int, function: object, _argument: object) -> object:
    if function is not time.sleep:
        return monitoring.DISABLE
    _begin(sys._getframe(1), sys._getframe(1))
    return None


def _on_start(_code: CodeType, _offset: int) -> object:
    if not _is_wait(frame := sys._getframe(1)):
        return monitoring.DISABLE
    _begin(frame, frame.f_back or frame)
    return None


def _on_return(_code: CodeType, _offset: int, _value: object) -> object:
    if not _is_wait(frame := sys._getframe(1)):
        return monitoring.DISABLE
    _end(frame)
    return None


def _on_unwind(_code: CodeType, _offset: int, _error: BaseException) -> None:
    _end(sys._getframe(1))


def _on_end_of_call(_code: CodeType, _offset: int, function: object, _argument: object) -> None:
    if function is time.sleep:
        _end(sys._getframe(1))


def _begin(frame: FrameType, caller: FrameType) -> None:
    if observer := _observers.get(_thread.get_ident()):
        observer.begin(frame, caller)


def _end(frame: FrameType) -> None:
    if observer := _observers.get(_thread.get_ident()):
        observer.end(frame)
