"""How a process joins the clock of a test.

A new interpreter joins through ``startup/sitecustomize.py``, as coverage does through a .pth file. A forked process
joins in a fork handler, and a child of multiprocessing's fork server when it receives its task. A member keeps its
patches for life; after the block they call the original functions.
"""

from __future__ import annotations

import atexit
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.current import Builtin, active_follower, followers, here
from pytest_flux.clock.following.member import Member
from pytest_flux.clock.patching.crashes import watch_crashes
from pytest_flux.clock.patching.debuggers import DEBUGGER_PLACES
from pytest_flux.clock.patching.file_patches import FILE_PLACES, note_file_change
from pytest_flux.clock.patching.io_patches import IO_PLACES, note_program
from pytest_flux.clock.patching.process_patches import PROCESS_PLACES
from pytest_flux.clock.patching.replacements import Replacements
from pytest_flux.clock.patching.signal_patches import SIGNAL_PLACES, hand_over_alarm, use_alarms_of_instance
from pytest_flux.clock.patching.thread_patches import THREAD_PLACES
from pytest_flux.clock.patching.time_patches import replace_clocks
from pytest_flux.clock.patching.trio_patches import TRIO_PLACES
from pytest_flux.clock.patching.zmq_patches import ZMQ_PLACES
from pytest_flux.environment import following
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places

_applied: list[Replacements] = []

_inherited: list[object] = []
"""The followers of ancestors. They own descriptors, which a daemon may have closed, so they are never finalized."""


def join(directory: str) -> None:
    """Let this process follow the clock whose board is in ``directory``, unless the block has ended."""
    if active_follower() is not None:
        return
    if not _become_member(directory):
        following.report_off_clock(directory)
        return
    following.invite(os.environ, directory)
    if not _applied:
        from pytest_flux.clock.patching.date_patches import DATE_PLACES, TimeMachineGuard, replace_dates

        replace_clocks()
        replace_dates()
        sys.meta_path.insert(0, TimeMachineGuard())
        sys.addaudithook(note_file_change)
        watch_crashes()
        _applied.append(Replacements(*WAIT_PLACES, *SHARING_PLACES, DATE_PLACES, SIGNAL_PLACES))
        _applied[0].apply()


def has_joined() -> bool:
    """Whether this process has the patches of a member, which it keeps for life."""
    return bool(_applied)


def leave_clock() -> None:
    """Return to real time, if this process is a member."""
    follower = active_follower()
    if isinstance(follower, Member):
        follower.leave()


def _become_member(directory: str) -> bool:
    try:
        member = Member(directory)
    except (OSError, ValueError):
        return False
    _inherited.extend(followers)
    followers[:], here.followed = [member], (member, member.leader)
    return True


class _Invitation:
    """Makes the process that unpickles it join."""

    def __init__(self, directory: str) -> None:
        self._directory = directory

    def __reduce__(self) -> tuple[Any, ...]:
        return join, (self._directory,)


def _spawn_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    """The fork server may be older than the block, so its children cannot rely on their environment."""
    prepare = module.get_preparation_data

    def prepare_with_invitation(name: str) -> Any:  # noqa: ANN401
        follower, data = active_follower(), prepare(name)
        if follower is not None and follower.board is not None:
            data["pytest_flux"] = _Invitation(follower.board.directory)
        return data

    yield module, "get_preparation_data", prepare_with_invitation


def _leaving(original: Callable[..., Any]) -> Builtin:
    def call_after_leaving(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        follower = active_follower()
        if arguments and isinstance(arguments[0], (str, bytes)) and not os.access(arguments[0], os.X_OK):
            # os.execvp() tries each directory of PATH, and our other threads must not notice the failures.
            return original(*arguments, **keywords)
        leave_clock()
        has_alarm = isinstance(follower, Member) and hand_over_alarm(follower.board.directory)
        try:
            return original(*arguments, **keywords)
        except OSError:
            if isinstance(follower, Member):
                if has_alarm:
                    following.set_alarm(follower.board.directory, 0)
                _become_member(follower.board.directory)
            raise

    return Builtin(original, call_after_leaving)


def _exec_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    """The declared waits of a member do not apply to the program that replaces it."""
    for name in ("execv", "execve"):
        yield module, name, _leaving(getattr(module, name))


def _gevent_places(_: object) -> list[Place]:
    """Greenlets share a thread, which our waits would block."""
    leave_clock()
    return []


WAIT_PLACES: tuple[Places, ...] = (THREAD_PLACES, IO_PLACES, TRIO_PLACES, ZMQ_PLACES)
"""The replacements of every process that follows the clock."""

SHARING_PLACES: tuple[Places, ...] = (
    PROCESS_PLACES,
    FILE_PLACES,
    DEBUGGER_PLACES,
    {"multiprocessing.spawn": _spawn_places, "os": _exec_places, "gevent.monkey": _gevent_places},
)
"""The further replacements if several processes follow the clock."""


def _before_fork() -> None:
    try:
        note_program()
    finally:
        # In the child, `threading` creates new locks before _begin_child() is called. They must be real locks, not
        # our replacements. Python forks even if this function raises an error, and then calls _after_fork().
        waiting.real_time.__enter__()


def _after_fork() -> None:
    waiting.real_time.__exit__()


def _is_forked_by_subprocess() -> bool:
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_name != "_execute_child":
        frame = frame.f_back
    return frame is not None


def _begin_child() -> None:
    """Let a forked process join, or else use real time: the thread that moves time exists only in the parent."""
    _after_fork()
    paused_collector.reset()
    parent = active_follower()
    _inherited.extend(followers)
    followers.clear()
    here.followed = None
    if parent is not None:
        parent.forget()
        # subprocess runs the fork handlers if it has a preexec_fn, but its child is about to execute a program.
        if parent.board is not None and _is_forked_by_subprocess():
            use_alarms_of_instance(parent.board.directory)
        elif parent.board is None or not _become_member(parent.board.directory):
            parent.monotonic.release(parent.now, time.monotonic_ns())


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_begin_child)
# This runs after the handlers of the program. Later, the agent can no longer run.
atexit.register(leave_clock)
