"""Whole trees of the key-value store: :func:`walk` reads one, :class:`TreeBuilder` makes one.

:func:`walk` follows flux-core (src/common/libkvs/kvs_treewalk.c): breadth first. Entries that are stored in their
directory are returned with it; directories and values that are stored as blobs wait in one queue.
:class:`TreeBuilder` does what `flux restore` does: it takes entries in any order, and stores the directories last.
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import MAX_STRING_SIZE
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.limits import MAX_TREE_DEPTH, TOO_DEEP
from pytest_flux.protocol.treeobj import DIR, DIRREF, VALREF, TreeObject, load_treeobj

Load = Callable[[str], bytes]
Visit = Callable[[tuple[str, ...]], None]
Store = Callable[[bytes], str]
Tree = dict[str, "Tree | bytes"]

VALUE_MAX = 512 << 20
"""The largest value, in bytes. Values that flux-core restores when an instance starts are smaller."""

MEMORY_MAX = 1 << 30
"""Rough limit, in bytes, of the names and references that are kept in memory. Values are not kept."""

_QUEUE_MAX = 1 << 18
_OVERHEAD = 250


class Found(NamedTuple):
    """One entry of a tree. ``path`` has the names from the root to the entry.

    ``blobs`` has the blobs of the value. A blob that could not be loaded is replaced by its error. ``problem`` is set
    for a damaged directory, ``errnum`` for a directory that could not be loaded.
    """

    path: tuple[str, ...]
    entry: TreeObject
    blobs: tuple[bytes | FluxError, ...] = ()
    problem: str = ""
    errnum: int = 0


def walk(load: Load, root: str, *, load_values: Load | None = None, visit: Visit | None = None) -> Iterator[Found]:
    """Yield all entries, directories included. ``load`` returns a blob, or raises FluxError if it is missing.

    ``load_values`` is used for blobs of values. ``visit`` is called as each entry is met, before its blobs are
    loaded. Raises FluxError or ProtocolError if the root itself is bad.
    """
    visit = visit or (lambda _: None)
    directory = load_treeobj(load(root))
    if directory.type != DIR:
        raise ProtocolError("the root is not a directory", root)
    queue: deque[tuple[tuple[str, ...], TreeObject]] = deque()
    yield from _look(directory, (), queue, visit)
    while queue:
        # Breadth first; depth first while the queue is full, so that it does not grow further.
        path, entry = queue.popleft() if len(queue) < _QUEUE_MAX else queue.pop()
        if entry.type == VALREF:
            yield Found(path, entry, _blobs(load_values or load, entry))
            continue
        found = _open(load, path, entry)
        if isinstance(found, Found):
            yield found
        else:
            yield from _look(found, path, queue, visit)


def _look(
    directory: TreeObject,
    above: tuple[str, ...],
    queue: deque[tuple[tuple[str, ...], TreeObject]],
    visit: Visit,
) -> Iterator[Found]:
    for name, entry in directory.data.items():
        path = (*above, name)
        visit(path)
        if entry.type == VALREF:
            queue.append((path, entry))
        elif entry.type == DIRREF:
            yield Found(path, entry)
            queue.append((path, entry))
        else:
            yield Found(path, entry)
            if entry.type == DIR:
                yield from _look(entry, path, queue, visit)


def _open(load: Load, path: tuple[str, ...], entry: TreeObject) -> TreeObject | Found:
    if len(entry.data) != 1:
        return Found(path, entry, problem="dirref blobref count is not 1")
    if len(path) > MAX_TREE_DEPTH:
        return Found(path, entry, problem=TOO_DEEP)
    blob = _try(load, entry.data[0])
    if isinstance(blob, FluxError):
        return Found(path, entry, problem="could not load content", errnum=blob.errnum)
    try:
        directory = load_treeobj(blob)
    except ProtocolError:
        return Found(path, entry, problem="could not decode tree object")
    if directory.type != DIR:
        return Found(path, entry, problem="dirref references non-directory")
    return directory


def _blobs(load: Load, entry: TreeObject) -> tuple[bytes | FluxError, ...]:
    """The blobs of a value, up to VALUE_MAX bytes: a hostile value may repeat a few blobs endlessly."""
    found: list[bytes | FluxError] = []
    room = VALUE_MAX
    for ref in entry.data:
        blob = _try(load, ref) if room >= 0 else FluxError(errno.EFBIG, "the value is too large")
        found.append(blob)
        if not isinstance(blob, FluxError):
            room -= len(blob)
    return tuple(found)


def _try(load: Load, ref: str) -> bytes | FluxError:
    try:
        return load(ref)
    except FluxError as error:
        return error


class TreeBuilder:
    """Builds a tree. ``store`` keeps a blob and returns its blobref. A later entry with the same path wins."""

    def __init__(self, store: Store, memory_max: int = MEMORY_MAX) -> None:
        self._store = store
        self._root: Tree = {}
        self._left = memory_max
        self.keys = 0
        self.blobs = 0

    def add_value(self, path: str, data: bytes) -> None:
        """Add a value. ``path`` is its key, with slashes instead of dots. Raises ProtocolError."""
        if len(data) < MAX_STRING_SIZE:
            self._insert(path, treeobj.val(data).encode())
        else:
            ref = self._store(data)
            self.blobs += 1
            # Write the JSON directly: it is faster, and there are many valrefs.
            self._insert(path, b'{"data":["%b"],"type":"valref","ver":1}' % ref.encode())

    def add_symlink(self, path: str, target: str) -> None:
        """Add a link to another key, which may be ``NAMESPACE::KEY``."""
        namespace, colons, key = target.partition("::")
        entry = treeobj.symlink(key, namespace) if colons else treeobj.symlink(target)
        self._insert(path, entry.encode())

    def _insert(self, path: str, encoded: bytes) -> None:
        *above, name = self._names(path)
        directory = self._root
        for step in above:
            found = directory.get(step)
            if found is None:
                found = directory[step] = {}
                self._count(len(step), path)
            elif not isinstance(found, dict):
                raise ProtocolError(f"{step} in {path} is not a directory")
            directory = found
        self._count(len(name) + len(encoded), path)
        directory[name] = encoded
        self.keys += 1

    def _count(self, size: int, path: str) -> None:
        self._left -= size + _OVERHEAD
        if self._left < 0:
            raise ProtocolError("there are too many keys to hold their names in memory", f"at {path[:200]}")

    @staticmethod
    def _names(path: str) -> list[str]:
        names = [name for name in path.split("/") if name and name != "."]
        if not names or ".." in names:
            raise ProtocolError("not a key", ascii(path)[:200])
        if len(names) > MAX_TREE_DEPTH:
            raise ProtocolError(TOO_DEEP, ascii(path)[:200])
        try:
            path.encode()
        except UnicodeEncodeError:
            raise ProtocolError("a key is not UTF-8", ascii(path)[:200]) from None
        return names

    def finish(self) -> str:
        """Store the directories, and return the blobref of the root."""
        return self._finish(self._root)

    def _finish(self, tree: Tree) -> str:
        def entries() -> Iterator[tuple[str, TreeObject]]:
            for name, entry in tree.items():
                if isinstance(entry, dict):
                    yield name, treeobj.dirref(self._finish(entry))
                else:
                    # The entry is stored in encoded form. Do not decode it: the directory needs only this form.
                    yield name, TreeObject("", None, entry)

        ref = self._store(treeobj.directory(dict(entries())).encode())
        self.blobs += 1
        tree.clear()
        return ref
