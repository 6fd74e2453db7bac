"""Directories of any size. The cost of a change depends on the change, not on the size of the directory.

A directory is one blob, named by its hash: the JSON text of all its entries, sorted by name (RFC 11, "dir"; flux-core
sorts with jansson's JSON_SORT_KEYS). So changing one of 100,000 entries creates a new text of some megabytes.
flux-core encodes the whole text again for each commit. In Python, doing the same took half a second.

The answer to a commit contains the reference of the new root, so the hash cannot be computed later. But two versions
of a directory can share most of the work:

* The entries are a sorted list of chunks, which are immutable. A new version copies the list, replaces the chunks
  that the change affects, and shares all others with the previous version, including their encoded text.
* The hash is computed from the beginning of the text to its end. The state of the hash function is saved after every
  few chunks, and a new version continues from the last state before the first change. New entries usually have names
  that sort after all others, such as job ids, so only the end of the text changes.
* The complete text is only built when it is needed: when it is written to disk, or loaded as a blob (see
  ContentStore.hold). If a version is replaced before that, its text is never built.

A directory with few entries also has a long text if one of them is a value with many parts (see long_value.py).

What must stay true: the text and its hash are exactly those that TreeObject.encode produces for the same entries.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from itertools import batched
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.kvs.long_value import LONG, LongValue
from pytest_flux.protocol.treeobj import DIR, VALREF, TreeObject, encode_name

if TYPE_CHECKING:
    from hashlib import _Hash

_SMALL = 256
"""The most entries of a directory that is encoded again for each version, because that is faster than sharing."""

_CHUNK = 128
"""The most entries of a chunk. Each change encodes one chunk again, and copies the list of chunks."""

_STRIDE = 32
"""The state of the hash function is saved after every so many chunks."""

_LARGE = 32
"""With more than this many chunks, a version is not written to disk if it is replaced soon."""

_HEAD, _TAIL = b'{"data":{', b'},"type":"dir","ver":1}'


class _Chunk:
    """A group of entries whose names are consecutive."""

    __slots__ = ("_encoded", "_weight", "entries", "first", "has_long_value")

    def __init__(self, entries: dict[str, TreeObject]) -> None:
        self.entries = entries
        self.first = next(iter(entries))
        self.has_long_value = _has_long_value(entries)
        self._encoded: bytes | None = None
        self._weight = 0

    @property
    def encoded(self) -> bytes:
        """The entries as JSON, with commas between them."""
        if self._encoded is not None:
            return self._encoded
        encoded = b",".join([encode_name(name) + entry.encode() for name, entry in self.entries.items()])
        if not self.has_long_value:
            self._encoded = encoded
        return encoded

    def hashed_after(self, state: _Hash) -> _Hash:
        """The state of the hash function after ``encoded``, given the ``state`` before it, which may be changed."""
        if not self.has_long_value:
            state.update(self.encoded)
            return state
        for index, (name, entry) in enumerate(self.entries.items()):
            state.update(b"," + encode_name(name) if index else encode_name(name))
            if isinstance(entry, LongValue):
                state = entry.hashed_after(state)
            else:
                state.update(entry.encode())
        return state

    @property
    def weight(self) -> int:
        """The number of entries, plus the number of blobs that the entries refer to."""
        if not self._weight:
            self._weight = _weight_of(self.entries)
        return self._weight


def _has_long_value(entries: Mapping[str, TreeObject | None]) -> bool:
    return LongValue in map(type, entries.values())


def _chunks(entries: dict[str, TreeObject]) -> list[_Chunk]:
    """Divide ``entries``, which may be unsorted, into sorted chunks."""
    names = sorted(entries)
    if len(names) <= _CHUNK:
        return [_Chunk({name: entries[name] for name in names})] if names else []
    # Only fill half of each chunk, so that the next entries do not split it.
    return [_Chunk({name: entries[name] for name in batch}) for batch in batched(names, _CHUNK // 2, strict=False)]


class Entries(Mapping[str, TreeObject]):
    """The immutable entries of a directory, sorted by name."""

    __slots__ = ("_firsts", "_size", "chunks")

    def __init__(self, chunks: list[_Chunk]) -> None:
        self.chunks = chunks
        self._firsts = [chunk.first for chunk in chunks]
        self._size = sum([len(chunk.entries) for chunk in chunks])

    def __getitem__(self, name: str) -> TreeObject:
        if not self.chunks:
            raise KeyError(name)
        return self.chunks[self.place(name)].entries[name]

    def get(self, name: str, default: Any = None) -> Any:  # noqa: ANN401 - as Mapping has it
        """The entry with this name; ``default`` if there is none."""
        return self.chunks[self.place(name)].entries.get(name, default) if self.chunks else default

    def __iter__(self) -> Iterator[str]:
        for chunk in self.chunks:
            yield from chunk.entries

    def __len__(self) -> int:
        return self._size

    def place(self, name: str) -> int:
        """The index of the chunk that contains ``name``, or would contain it."""
        return max(0, bisect_right(self._firsts, name) - 1)


def directory_of(entries: dict[str, TreeObject]) -> TreeObject:
    """Make a directory with these entries. The caller must not change the dictionary later."""
    return Directory.of(entries) if len(entries) > _SMALL else TreeObject(DIR, entries)


def changed(directory: TreeObject, changes: dict[str, TreeObject | None]) -> TreeObject:
    """A new version of a directory, with these changes. None removes an entry."""
    if isinstance(directory, Directory):
        return directory.changed(changes)
    entries: dict[str, TreeObject] = dict(directory.data)
    for name, entry in changes.items():
        if entry is None:
            entries.pop(name, None)
        else:
            entries[name] = entry
    return Directory.of(entries) if _has_long_value(changes) else directory_of(entries)


_EMPTY_WEIGHT = 16


def weight(directory: TreeObject) -> int:
    """The weight of a directory in the cache: its entries, their blobs, and a constant for the directory itself."""
    if isinstance(directory, Directory):
        entries: Entries = directory.data
        return _EMPTY_WEIGHT + sum([chunk.weight for chunk in entries.chunks])
    return _EMPTY_WEIGHT + _weight_of(directory.data)


def _weight_of(entries: dict[str, TreeObject]) -> int:
    size = len(entries)
    for entry in entries.values():
        if entry.type == VALREF:
            # The versions of a long value share their blobrefs.
            size += LONG if isinstance(entry, LongValue) else len(entry.data)
    return size


class Directory(TreeObject):
    """A directory with many entries, or with a long value. ``data`` are its :class:`Entries`."""

    __slots__ = ("_states",)

    def __init__(self, entries: Entries, states: list[tuple[int, Any]] | None = None) -> None:
        super().__init__(DIR, entries)
        # Saved states of the hash function. Each element is a number ``n``, and the state after the first ``n``
        # chunks.
        self._states: list[tuple[int, Any]] = [] if states is None else states

    @classmethod
    def of(cls, entries: dict[str, TreeObject]) -> Directory:
        """A directory with these entries."""
        return cls(Entries(_chunks(entries)))

    @property
    def is_large(self) -> bool:
        """Whether the directory has thousands of entries."""
        return len(self.data.chunks) > _LARGE

    @property
    def is_written_late(self) -> bool:
        """Whether to delay writing the directory: its text is long, and a newer version may soon replace it."""
        return self.is_large or any(chunk.has_long_value for chunk in self.data.chunks)

    def changed(self, changes: dict[str, TreeObject | None]) -> Directory:
        """Return a changed copy of this directory. ``changes`` maps names to new entries, or to None for removal."""
        entries: Entries = self.data
        if not entries.chunks:
            added = {name: entry for name, entry in changes.items() if entry is not None}
            return Directory.of(added)
        by_chunk: dict[int, dict[str, TreeObject | None]] = {}
        for name, entry in changes.items():
            by_chunk.setdefault(entries.place(name), {})[name] = entry
        chunks: list[_Chunk] = []
        end = 0
        for index in sorted(by_chunk):
            chunks += entries.chunks[end:index]
            chunks += _changed(entries.chunks[index], by_chunk[index])
            end = index + 1
        chunks += entries.chunks[end:]
        first = min(by_chunk, default=0)
        return Directory(Entries(chunks), [state for state in self._states if state[0] <= first])

    def encode(self) -> bytes:
        """The canonical encoding."""
        return _HEAD + b",".join([chunk.encoded for chunk in self.data.chunks]) + _TAIL

    def digest(self, hash_name: str) -> bytes:
        """The hash of the encoding."""
        chunks = self.data.chunks
        if self._states:
            index, state = self._states[-1]
            state = state.copy()
        else:
            index, state = 0, hashlib.new(hash_name, _HEAD, usedforsecurity=False)
        for position in range(index, len(chunks)):
            if position > index and position % _STRIDE == 0:
                self._states.append((position, state.copy()))
            if position:
                state.update(b",")
            state = chunks[position].hashed_after(state)
        state.update(_TAIL)
        return bytes(state.digest())


def _changed(chunk: _Chunk, changes: dict[str, TreeObject | None]) -> list[_Chunk]:
    entries = dict(chunk.entries)
    is_sorted = True
    for name, entry in changes.items():
        if entry is None:
            entries.pop(name, None)
        else:
            is_sorted = is_sorted and name in entries
            entries[name] = entry
    if is_sorted:
        return [_Chunk(entries)] if entries else []
    return _chunks(entries)
