"""An environment that prints only its names. pytest copies ``repr()`` into reports, and values may be secrets."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, ValuesView
from typing import Any


class Environment(dict[str, str]):
    """A dict whose ``repr()`` hides the values, as do its views and its copies. ``dict(environment)`` shows them."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "{" + ", ".join(f"{name!r}: ..." for name in self) + "}"

    def copy(self) -> Environment:
        """Return a shallow copy."""
        return Environment(self)

    def __or__(self, other: Any) -> Any:  # noqa: ANN401 - as for any dict
        return Environment({**self, **other}) if isinstance(other, dict) else NotImplemented

    def __ror__(self, other: Any) -> Any:  # noqa: ANN401 - as for any dict
        return Environment({**other, **self}) if isinstance(other, dict) else NotImplemented

    def items(self) -> Items:  # type: ignore[override]
        """Return a view of the names and values."""
        return Items(self)

    def values(self) -> Values:  # type: ignore[override]
        """Return a view of the values."""
        return Values(self)


class Items(ItemsView[str, str]):
    """Unlike the view of a dict, this prints the ``repr()`` of its mapping."""

    __slots__ = ()
    _mapping: Environment

    def __reversed__(self) -> Iterator[tuple[str, str]]:
        return reversed(dict.items(self._mapping))


class Values(ValuesView[str]):
    """Unlike the view of a dict, this prints the ``repr()`` of its mapping."""

    __slots__ = ()
    _mapping: Environment

    def __reversed__(self) -> Iterator[str]:
        return reversed(dict.values(self._mapping))
