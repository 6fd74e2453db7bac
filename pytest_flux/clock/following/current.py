"""Which threads and callers use the time of an instance, and a wrapper for the functions that we replace."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.system.unpatched import _thread

if TYPE_CHECKING:
    from pytest_flux.clock.following.follower import Follower
    from pytest_flux.clock.following.wait import FollowedThread


class _Here(_thread._local):
    followed: tuple[Follower, FollowedThread] | None = None


here = _Here()
followers: list[Follower] = []
"""The active follower, if there is one."""

adopted: dict[int, tuple[Follower, FollowedThread]] = {}
"""The value of ``here.followed`` for each thread that has yet to notice its adoption, by its native id."""


def current() -> tuple[Follower, FollowedThread] | None:
    """The follower and its record of the current thread, if the thread uses the time of an instance."""
    if adopted and (adoption := adopted.pop(threading.get_native_id(), None)):
        here.followed = adoption
        adoption[1].attach()
    followed = here.followed
    return None if followed is None or followed[0].is_over or waiting.real_time.depth else followed


def active_follower() -> Follower | None:
    """The follower of this process, unless it has returned to real time."""
    for follower in followers:
        if not follower.is_over:
            return follower
    return None


def caller(depth: int) -> str:
    """The name of the module whose code is ``depth`` frames above the function that calls this one."""
    try:
        return sys._getframe(depth + 1).f_globals.get("__name__") or ""
    except ValueError:
        # The function is the target of _thread.start_new_thread().
        return ""


def before_request(topic: str) -> None:
    """Let the instance catch up before this process sends it a request."""
    if not waiting.real_time.depth and (follower := active_follower()) is not None:
        followed = current()
        follower.before_request(None if followed is None else followed[1], topic)


def before_effect() -> None:
    """Let the instance catch up before this process does something that others may notice, but need not answer."""
    followed = current()
    asked = 0 if followed is None else followed[1].asked
    before_request("")
    if followed is not None:
        followed[1].asked = asked


class Builtin:
    """A replacement for a built-in function. Like the original, it is pickled by name and never binds as a method."""

    def __init__(self, original: Callable[..., Any], function: Callable[..., Any]) -> None:
        self._function = function
        self.__wrapped__ = original
        for name in ("__name__", "__qualname__", "__module__", "__doc__"):
            setattr(self, name, getattr(original, name, None))

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        """Call the replacement."""
        return self._function(*arguments, **keywords)

    def __eq__(self, other: object) -> bool:
        # For checks such as ``os.stat in os.supports_fd``.
        return other is self or self.__wrapped__ == other

    def __hash__(self) -> int:
        return hash(self.__wrapped__)

    def __repr__(self) -> str:
        return repr(self.__wrapped__)

    def __reduce__(self) -> tuple[Any, ...]:
        from pkgutil import resolve_name

        return resolve_name, (f"{self.__module__}:{self.__wrapped__.__name__}",)
