"""A deque and a cache that do not import `collections` and `functools`, for the same reason as record.py."""

from __future__ import annotations

__all__ = ["Cache", "deque"]

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Callable
    from typing import TypeVar

    _K = TypeVar("_K")
    _V = TypeVar("_V")
else:
    from _collections import deque


class Cache(dict["_K", "_V"]):
    """The results of a function: ``cache[argument]``. It is emptied when it has ``limit`` entries."""

    def __init__(self, function: Callable[[_K], _V], limit: int) -> None:
        self._function = function
        self._limit = limit

    def __missing__(self, key: _K) -> _V:
        if len(self) >= self._limit:
            self.clear()
        value = self[key] = self._function(key)
        return value
