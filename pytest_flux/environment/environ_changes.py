"""Records of our temporary changes to ``os.environ``, for the code that must see past them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol
from weakref import WeakSet

from pytest_flux.system.unpatched import os

IMPLICIT = "PYTEST_FLUX_IMPLICIT"
"""Set in the block that a test has not asked for. A program that inherits it may have nothing to do with Flux."""


class Change:
    """The change from ``before`` to the present environment. ``is_over`` says whether its author has undone it."""

    def __init__(self, before: Mapping[str, str], is_over: Callable[[], bool]) -> None:
        after = dict(os.environ)
        self.is_over = is_over
        # The old and the new value of each variable. None means that it is not set.
        self._values = {name: (before.get(name), after.get(name)) for name, _ in before.items() ^ after.items()}
        # A patch may bring back a value from before a restart.
        self._moves: list[Callable[[str], str]] = []
        _changes.add(self)

    def undo(self) -> None:
        """Remove from ``os.environ`` whatever remains of this change."""
        for name in self._values:
            assign(name, self._undone(name, os.environ.get(name)))

    def spare(self, value_of: Callable[[str], str | None]) -> None:
        """Forget the variables for which :meth:`undo` would alter the value that ``value_of`` returns."""
        for name in list(self._values):
            if self._undone(name, value := value_of(name)) != value:
                del self._values[name]

    def _undone(self, name: str, value: str | None) -> str | None:
        old, new = map(self._moved, self._values[name])
        moved = self._moved(value)
        if moved == new:
            return old
        # The test may have added directories at either end of a search path.
        if moved and new and name.endswith("PATH") and f":{new}:" in f":{moved}:":
            return f":{moved}:".replace(f":{new}:", f":{old}:" if old else ":", 1)[1:-1]
        return value

    def _moved(self, value: str | None) -> str | None:
        if value is not None:
            for move in self._moves:
                value = move(value)
        return value


_changes: WeakSet[Change] = WeakSet()


def note_move(move: Callable[[str], str]) -> None:
    """Tell the changes so far that the paths of a restarted instance have been replaced with ``move``."""
    for change in list(_changes):
        change._moves.append(move)


class _Block(Protocol):
    @property
    def lifecycle(self) -> object: ...

    is_implicit: bool
    original: dict[str, str | None]
    assigned: dict[str, str | None]


open_blocks: list[_Block] = []
"""The open blocks of ``environ()``, the newest last, with the old and new values of the variables that they set."""


def outside_blocks(environ: Mapping[str, str] | None = None) -> dict[str, str]:
    """A copy of ``environ``, by default ``os.environ``, without the changes of the open blocks.

    New instances start in this environment. Otherwise, they would get the broker and the scheduler of another one.
    """
    return _without(os.environ if environ is None else environ, open_blocks)


def outside_implicit_blocks(environ: Mapping[str, str]) -> dict[str, str]:
    """The same for the blocks that a test has not asked for, which must not affect the jobs of other instances."""
    result = _without(environ, [block for block in open_blocks if block.is_implicit])
    result.pop(IMPLICIT, None)
    return result


def _without(environ: Mapping[str, str], blocks: list[_Block]) -> dict[str, str]:
    result = dict(environ)
    for block in blocks[::-1]:
        for name, original in list(block.original.items()):
            value = _without_change(name, result.pop(name, None), original, block.assigned.get(name))
            if value is not None:
                result[name] = value
    return result


def _without_change(name: str, value: str | None, old: str | None, new: str | None) -> str | None:
    """Take the change from ``old`` to ``new`` out of a value, which the test may have changed since."""
    if value == new:
        return old
    if not (value and new and name.endswith("PATH")):
        return value
    places = value.split(os.pathsep)[::-1]
    for added in set(new.split(os.pathsep)).difference((old or "").split(os.pathsep)):
        # Remove only the last occurrence, because the test may have put the same directory first.
        if added in places:
            places.remove(added)
    return os.pathsep.join(places[::-1]) or old


def assign(name: str, value: str | None) -> None:
    """Set a variable, or remove it if ``value`` is None."""
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value
