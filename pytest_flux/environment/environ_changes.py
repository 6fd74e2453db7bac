"""The record of our temporary changes to ``os.environ``, for the code that must undo them or see past them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from weakref import WeakSet

from pytest_flux.environment import uri_author
from pytest_flux.system.unpatched import os

IMPLICIT = "PYTEST_FLUX_IMPLICIT"
"""Set in the block that a test has not asked for. A program that inherits it may have nothing to do with Flux."""


class Change:
    """The ``original`` and ``assigned`` value of each variable that differs. None means that it is not set."""

    lifecycle: object = None
    """The instance that the change enters, if it is a block."""
    is_implicit = False
    """Whether the block was entered for the user, instead of with ``environ()``."""
    is_allocation = False
    """Whether the block enters an allocation inside the instance ``lifecycle``."""

    def __init__(self, before: Mapping[str, str], after: Mapping[str, str]) -> None:
        self.original = {name: before.get(name) for name, _ in before.items() ^ after.items()}
        self.assigned = {name: after.get(name) for name in self.original}
        # A patch may bring back a value from before a restart.
        self._moves: list[Callable[[str], str]] = []
        # Each teardown asks again, and with many stand-ins the search paths are long.
        self._added: dict[tuple[str | None, str], set[str]] = {}
        _changes.add(self)

    def undone(self, name: str, value: str | None) -> str | None:
        """Take the change out of a value, which the test may have changed since."""
        old, new, moved = map(self._moved, (self.original.get(name), self.assigned.get(name), value))
        if moved == new:
            return old
        if not (moved and new and name.endswith("PATH")):
            return value
        places = moved.split(os.pathsep)[::-1]
        if (old, new) not in self._added:
            self._added[old, new] = set(new.split(os.pathsep)).difference((old or "").split(os.pathsep))
        added = self._added[old, new].intersection(places)
        for place in added:
            # Remove only the last occurrence, because the test may have put the same directory first.
            places.remove(place)
        return (os.pathsep.join(places[::-1]) or None) if added else value

    def spare(self, value_of: Callable[[str], str | None]) -> None:
        """Forget the variables for which :meth:`undone` would alter the value that ``value_of`` returns."""
        for name in list(self.original):
            if self.undone(name, value := value_of(name)) != value:
                del self.original[name]

    def _moved(self, value: str | None) -> str | None:
        if value is not None:
            for move in self._moves:
                value = move(value)
        return value


in_effect: list[Change] = []
"""The open blocks and overrides, the newest last. Only ``instance/environ_blocks/`` edits this list."""

_changes: WeakSet[Change] = WeakSet()


def note_move(move: Callable[[str], str]) -> None:
    """Tell the changes so far that the paths of a restarted instance have been replaced with ``move``."""
    for change in list(_changes):
        change._moves.append(move)


def open_blocks() -> list[Change]:
    """The changes in effect that have entered an instance, the newest last."""
    return [change for change in in_effect[:] if change.lifecycle is not None]


def outside_blocks(environ: Mapping[str, str] | None = None) -> dict[str, str]:
    """A copy of ``environ``, by default ``os.environ``, without the changes of the open blocks.

    New instances start in this environment. Otherwise, they would get the broker and the scheduler of another one.
    """
    return _without(os.environ if environ is None else environ, open_blocks())


def outside_implicit_blocks(environ: Mapping[str, str]) -> dict[str, str]:
    """The same for allocations, and for the blocks that a test has not asked for.

    These must not affect the jobs of other instances, or of the instance around an allocation.
    """
    result = _without(environ, [block for block in open_blocks() if block.is_implicit or block.is_allocation])
    result.pop(IMPLICIT, None)
    result.pop(uri_author.VARIABLE, None)
    return result


def _without(environ: Mapping[str, str], blocks: list[Change]) -> dict[str, str]:
    result = dict(environ)
    for block in blocks[::-1]:
        for name in list(block.original):
            if (value := block.undone(name, result.pop(name, None))) is not None:
                result[name] = value
    return result


def assign(name: str, value: str | None) -> None:
    """Set a variable, or remove it if ``value`` is None."""
    if value is None:
        os.environ.pop(name, None)
    elif name == "FLUX_URI":
        with uri_author.unchanged():
            os.environ[name] = value
    else:
        os.environ[name] = value
