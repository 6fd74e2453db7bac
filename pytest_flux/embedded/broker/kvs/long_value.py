"""Values with many parts. The cost of appending does not depend on how many there are already.

The entry of such a value lists the blobrefs of all its parts (RFC 11, "valref"), and is part of the text of its
directory. All versions of the value share one list, one text and one state of the hash function, which only grow.

The hash of the directory is sequential, so whatever follows the value is hashed again after each append, and the
value itself after each change to an entry before it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, overload

from pytest_flux.protocol.treeobj import VALREF, TreeObject, valref

if TYPE_CHECKING:
    from hashlib import _Hash

LONG = 128
"""The most parts of a value that is encoded again for each version, because that is faster than sharing."""

_HEAD, _TAIL = b'{"data":[', b'],"type":"valref","ver":1}'


def extended(value: TreeObject, refs: Sequence[str]) -> TreeObject:
    """A new version of the valref ``value``, with more blobs."""
    if isinstance(value, LongValue) and value.is_newest:
        return value.extended(refs)
    refs = [*value.data, *refs]
    return LongValue(_Parts(refs)) if len(refs) > LONG else valref(refs)


class _Parts:
    """What the versions of a value share."""

    def __init__(self, refs: Sequence[str]) -> None:
        self.refs: list[str] = []
        self.text = bytearray(_HEAD)
        self.hashed: tuple[bytes, int, _Hash] | None = None
        """The digest of what preceded the text when it was last hashed, its length then, and the state after it."""
        self.add(refs)

    def add(self, refs: Sequence[str]) -> None:
        for ref in refs:
            # Blobrefs contain no characters that JSON would escape.
            self.text += (f',"{ref}"' if self.refs else f'"{ref}"').encode()
            self.refs.append(ref)


class _Prefix(Sequence[str]):
    """The items that a growing list has now."""

    __slots__ = ("_items", "_size")

    def __init__(self, items: list[str]) -> None:
        self._items = items
        self._size = len(items)

    def __len__(self) -> int:
        return self._size

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> list[str]: ...
    def __getitem__(self, index: int | slice) -> str | list[str]:
        if isinstance(index, slice):
            return list(self)[index]
        return self._items[range(self._size)[index]]

    def __iter__(self) -> Iterator[str]:
        return iter(self._items[: self._size])


class LongValue(TreeObject):
    """One version of a valref: the parts that it had when it was made."""

    __slots__ = ("_end", "_parts")

    def __init__(self, parts: _Parts) -> None:
        super().__init__(VALREF, _Prefix(parts.refs))
        self._parts = parts
        self._end = len(parts.text)

    @property
    def is_newest(self) -> bool:
        """Whether nothing has been appended to this version, by a copy of the key or by a commit that then failed."""
        return self._end == len(self._parts.text)

    def extended(self, refs: Sequence[str]) -> LongValue:
        """The next version. This one must be the newest."""
        self._parts.add(refs)
        return LongValue(self._parts)

    def encode(self) -> bytes:
        """The canonical encoding."""
        return bytes(self._parts.text[: self._end]) + _TAIL

    def json(self) -> dict[str, Any]:
        """The object as JSON."""
        return valref(self.data).json()

    def __eq__(self, other: object) -> bool:
        return self.encode() == other.encode() if isinstance(other, TreeObject) else NotImplemented

    __hash__ = TreeObject.__hash__

    def hashed_after(self, state: _Hash) -> _Hash:
        """The state of the hash function after the encoding, given the ``state`` before it, which may be changed."""
        parts, before, start = self._parts, state.digest(), 0
        if parts.hashed is not None and parts.hashed[0] == before and parts.hashed[1] <= self._end:
            _, start, state = parts.hashed
        with memoryview(parts.text) as text:
            state.update(text[start : self._end])
        parts.hashed = before, self._end, state
        state = state.copy()
        state.update(_TAIL)
        return state
