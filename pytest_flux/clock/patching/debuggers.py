"""Notice when the user is at a debugger's prompt, so that the pause counts neither as virtual time nor as a stall.

In the test's process, the stacks of the threads show the prompt. A member announces it on the board.
"""

from __future__ import annotations

import math
import sys
from _thread import get_ident
from collections.abc import Callable, Collection
from types import FrameType
from typing import TYPE_CHECKING, Any, TypeVar

from pytest_flux.client import waiting
from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.current import active_follower
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places


_T = TypeVar("_T")

_PROMPTS = {
    "interaction": ("pdb", "pudb", "IPython"),
    "do_wait_suspend": ("pydevd",),
    "pytest_flux_add_facts": ("pytest_flux.plugin.features.verify.hooks",),
}
"""The functions in which debuggers wait for their user, or --flux-verify for Flux, and their modules' prefixes."""

_last_seen = -math.inf


def is_in_debugger(ignored: Collection[int] = ()) -> bool:
    """Whether a member is stopped in a debugger, or a thread other than the caller and the ``ignored`` ones."""
    global _last_seen  # noqa: PLW0603 - a debugger stops the whole process
    # Before Python 3.12, creating a frame object can start a garbage collection. If a finalizer then lets the other
    # thread return from that frame, the object points to freed memory and the interpreter crashes.
    with paused_collector:
        is_stopped = _has_stopped_member() or _has_stopped_thread({get_ident(), *ignored})
    if is_stopped:
        _last_seen = time.monotonic()
    return is_stopped


def has_paused_since(start: float) -> bool:
    """Whether a debugger has delayed a wait that began at ``start``. A wait typed at the prompt is not delayed."""
    return not _has_prompt(sys._getframe(1)) and (is_in_debugger() or _last_seen > start)


def despite_pauses(wait: Callable[[], _T]) -> _T:
    """Call ``wait``, and call it again if a debugger has made it time out."""
    while True:
        start = time.monotonic()
        try:
            return wait()
        except TimeoutError:
            if not has_paused_since(start):
                raise


def _has_stopped_thread(ignored: Collection[int]) -> bool:
    return any(_has_prompt(frame) for ident, frame in sys._current_frames().items() if ident not in ignored)


def _has_prompt(frame: FrameType | None) -> bool:
    while frame is not None:
        modules = _PROMPTS.get(frame.f_code.co_name)
        if modules and str(frame.f_globals.get("__name__")).startswith(modules):
            return True
        frame = frame.f_back
    return False


def _has_stopped_member() -> bool:
    follower = active_follower()
    board = None if follower is None else follower.board
    pid = 0 if board is None else board.fields[shared.DEBUGGED]
    return bool(pid) and not process_table.has_exited(pid)


def _announcing(debugger: type, name: str) -> list[Place]:
    prompt = getattr(debugger, name)

    def announce_prompt(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        follower = active_follower()
        if follower is None or follower.board is None or follower.is_test:
            return prompt(*arguments, **keywords)
        fields = follower.board.fields
        fields[shared.DEBUGGED] = os.getpid()
        try:
            # A virtual wait could not end while the clock stands still.
            with waiting.real_time:
                return prompt(*arguments, **keywords)
        finally:
            if fields[shared.DEBUGGED] == os.getpid():
                fields[shared.DEBUGGED] = 0

    return [(debugger, name, announce_prompt)]


def _script_places(_: object) -> list[Place]:
    """In a child process, pydevd runs as the main script. Under that name, its threads would follow the clock."""
    script = sys.modules["__main__"]
    # pydevd takes this name too, but only after it has started its threads.
    return [*_announcing(script.PyDB, "do_wait_suspend"), (script, "__name__", "pydevd")]


DEBUGGER_PLACES: Places = {
    "pdb": lambda module: _announcing(module.Pdb, "interaction"),
    "pudb.debugger": lambda module: _announcing(module.Debugger, "interaction"),
    "pydevd": lambda module: _announcing(module.PyDB, "do_wait_suspend"),
    # The first module that the script imports after it has defined its classes.
    "_pydevd_bundle.pydevd_command_line_handling": _script_places,
}
