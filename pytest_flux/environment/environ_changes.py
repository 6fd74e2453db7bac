"""Records of our temporary changes to ``os.environ``, for the code that must see past them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Protocol
from weakref import WeakSet

from pytest_flux.system.unpatched import os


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
    original: dict[str, str | None]
    assigned: dict[str, str | None]


open_blocks: list[_Block] = []
"""The open blocks of ``environ()``, the newest last, with the old and new values of the variables that they set."""


def undo_blocks(environ: dict[str, str], names: Iterable[str]) -> None:
    """Take back what the open blocks have done to these variables, in a copy of ``os.environ``."""
    for name in names:
        value = environ.pop(name, None)
        for block in open_blocks[::-1]:
            if name in block.original and value == block.assigned[name]:
                value = block.original[name]
        if value is not None:
            environ[name] = value


def assign(name: str, value: str | None) -> None:
    """Set a variable, or remove it if ``value`` is None."""
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value
