"""Take away what the system of a lane lacks. Each process of the lane's Python imports this before anything else.

``LANE.txt`` has the names. C modules lose them, so that modules above, such as `socket`, never get them. A line that
begins with ENOSYS has functions that are there, and fail.
"""

from __future__ import annotations

import errno
import importlib
import os
from contextvars import ContextVar
from typing import Any, NoReturn

_KEPT = {"AF_PACKET", "SO_PEERCRED"}
"""What must stay, because the kernel is Linux all the same.

psutil wants the first there. What macOS has in place of the second fails.
"""


def take_away(lane: str) -> None:
    """Make this process like one on the system that ``lane`` stands for."""
    with open(f"{os.path.dirname(os.path.abspath(__file__))}/{lane}.txt", encoding="ascii") as lines:
        for line in lines:
            module, *names = line.split()
            if module == "ENOSYS":
                _replace(names[0], dict.fromkeys(names[1:], _fail))
            elif module != "#":
                _replace(module, dict.fromkeys(names))
    if lane == "macos-like":
        # By this name, the package decides whether to use /proc and prctl(2).
        _replace("posix", {"uname": _as_darwin(os.uname)})
    if lane == "conda-like":
        _replace("posix", {name: _without_setsid(getattr(os, name)) for name in ("posix_spawn", "posix_spawnp")})


def _replace(module: str, values: dict[str, Any]) -> None:
    """Set names, or remove them if the value is None."""
    # `os` has copied the names of `posix`.
    for each in (importlib.import_module(module), *([os] if module == "posix" else [])):
        names = vars(each)
        for name, value in values.items():
            if name not in names or name in _KEPT:
                continue
            if value is None:
                del names[name]
            else:
                names[name] = value


def _fail(*_: object, **__: object) -> NoReturn:
    raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))


def _as_darwin(uname: Any) -> Any:
    result = os.uname_result(("Darwin", *uname()[1:]))
    # Fake host names replace only built-in functions. Unlike a lambda, this method is one.
    return ContextVar("uname", default=result).get


def _without_setsid(function: Any) -> Any:
    def spawn(*arguments: Any, setsid: bool = False, **options: Any) -> Any:
        if setsid:
            raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
        return function(*arguments, **options)

    return spawn
