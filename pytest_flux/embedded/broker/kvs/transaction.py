"""Apply operations to a tree of directories, and create one new root.

A directory is copied at the first operation in it, and hashed once at the end, however many operations there are. The
rules are those of RFC 11 and of flux-core's modules/kvs/kvstxn.c.
"""

from __future__ import annotations

import errno
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker.kvs.directory import changed
from pytest_flux.embedded.broker.kvs.long_value import extended
from pytest_flux.embedded.broker.kvs.tree import only_ref
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import MAX_STRING_SIZE
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.limits import MAX_TREE_DEPTH, TOO_DEEP
from pytest_flux.protocol.treeobj import DIR, DIRREF, ROOT, SYMLINK, VAL, TreeObject, decode_treeobj, normalize_key

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.kvs.tree import Tree

NO_MERGE, SYNC = 1, 4
"""Flags of a commit."""

APPEND = 32
"""The flag of an operation that appends to a value."""

_MAX_LINKS = 10
# Every 256 characters of a key count as one step (see MAX_STEPS), because long keys make the event for a new root
# longer.
_LONG_KEY = 256


class Op(NamedTuple):
    """One operation: set ``key`` to ``entry``. None removes the key; the flag APPEND appends to the present value."""

    key: str
    entry: TreeObject | None
    flags: int = 0


def decode_op(value: object) -> Op:
    """Decode an operation from a commit request: ``{key, flags, dirent}``.

    FluxError EPROTO if it has another form, EINVAL if the dirent is not a tree object.
    """
    if not isinstance(value, dict) or value.keys() != {"key", "flags", "dirent"}:
        raise FluxError(errno.EPROTO)
    key, flags, dirent = value["key"], value["flags"], value["dirent"]
    if not isinstance(key, str) or type(flags) is not int or "\0" in key:
        raise FluxError(errno.EPROTO)
    if dirent is None:
        return Op(key, None, flags)
    try:
        return Op(key, decode_treeobj(dirent), flags)
    except ProtocolError as error:
        raise FluxError(errno.EINVAL, str(error)) from None


def steps_of(op: Op) -> int:
    """The cost of an operation, in steps. A transaction may only have a limited number of steps.

    An operation costs one step for each name in its key, for each 256 characters of the key, and for each entry of a
    new directory.
    """
    return op.key.count(".") + 1 + len(op.key) // _LONG_KEY + (0 if op.entry is None else _entries(op.entry))


def _entries(entry: TreeObject) -> int:
    return len(entry.data) + sum(map(_entries, entry.data.values())) if entry.type == DIR else 0


class Transaction(NamedTuple):
    """Operations that are carried out together, or not at all.

    ``done`` is called with three arguments: the error or None, and the blobref and sequence number of the new root.
    """

    name: str
    ops: list[Op]
    flags: int = 0
    done: Callable[[FluxError | None, str, int], None] | None = None

    def merges_with(self, other: Transaction) -> bool:
        """Whether two transactions may become one new root. The flags NO_MERGE and SYNC forbid it (RFC 11)."""
        return self.flags == other.flags and not self.flags & (NO_MERGE | SYNC)


class _Draft:
    """A directory that is being changed: the old version, its blobref, and the changes (None: removed)."""

    __slots__ = ("before", "changes", "ref")

    def __init__(self, before: TreeObject, ref: str = "") -> None:
        self.before = before
        self.ref = ref
        self.changes: dict[str, Entry | None] = {}

    def get(self, name: str) -> Entry | None:
        """The entry with this name, including changes."""
        return self.changes[name] if name in self.changes else self.before.data.get(name)


class _Growing:
    """A value to which several blobs are appended. It is encoded only once, at the end."""

    __slots__ = ("before", "refs")

    def __init__(self, before: TreeObject) -> None:
        self.before = before
        self.refs: list[str] = []


Entry = TreeObject | _Draft | _Growing
_EMPTY = treeobj.directory()


class Change:
    """Applies operations to the root with the blobref ``ref``. Readers see them only after ``finish``."""

    def __init__(self, tree: Tree, ref: str, namespace: str) -> None:
        self._tree = tree
        self._namespace = namespace
        self._root = _Draft(tree.directory(ref), ref)
        # Drafts of directories by key, because consecutive operations often change the same directory.
        self._opened: dict[str, _Draft] = {}
        self._replaced: list[str] = []

    def apply(self, op: Op, links: int = 0) -> None:
        """Carry out one operation. Raises the same errors as flux-core.

        For example FluxError EINVAL for the root, EISDIR for appending to a directory, EOPNOTSUPP for appending to a
        link.
        """
        key = normalize_key(op.key)
        if key == ROOT:
            raise FluxError(errno.EINVAL)
        place, _, name = key.rpartition(".")
        draft = self._opened.get(place)
        if draft is not None:
            self._put(draft, name, op)
            return
        parents = place.split(".") if place else []
        draft = self._root
        for index, parent in enumerate(parents):
            entry = draft.get(parent)
            if isinstance(entry, TreeObject) and entry.type == SYMLINK:
                target = self._follow(entry, links)
                rest = ".".join([*parents[index + 1 :], name])
                self.apply(Op(f"{target}.{rest}", op.entry, op.flags), links + 1)
                return
            below = self._open(draft, parent, entry)
            if below is None:
                if op.entry is None:
                    return
                below = self._enter(draft, parent, _Draft(_EMPTY))
            draft = below
        self._opened[place] = draft
        self._put(draft, name, op)

    def _follow(self, link: TreeObject, links: int) -> str:
        if link.data.get("namespace", self._namespace) != self._namespace:
            raise FluxError(errno.EINVAL)
        if links == _MAX_LINKS:
            # Limit the number of links. On a link that leads to itself, flux-core loops for ever.
            raise FluxError(errno.ELOOP)
        target: str = link.data["target"]
        return target

    def _open(self, draft: _Draft, name: str, entry: Entry | None) -> _Draft | None:
        """A draft of the directory ``entry``; None if it is not a directory, or does not exist."""
        if isinstance(entry, _Draft):
            return entry
        if not isinstance(entry, TreeObject) or entry.type not in (DIR, DIRREF):
            return None
        if entry.type == DIR:
            return self._enter(draft, name, _inline(entry))
        ref = only_ref(entry)
        return self._enter(draft, name, _Draft(self._tree.directory(ref), ref))

    @staticmethod
    def _enter(draft: _Draft, name: str, below: _Draft) -> _Draft:
        draft.changes[name] = below
        return below

    def _put(self, draft: _Draft, name: str, op: Op) -> None:
        if isinstance(draft.changes.get(name), _Draft):
            # This entry replaces a directory that is being changed, so drop all drafts below it.
            self._opened.clear()
        if op.entry is None:
            draft.changes[name] = None
            return
        if op.flags & APPEND and op.entry.type != VAL:
            raise FluxError(errno.EPROTO)
        before = draft.get(name) if op.flags & APPEND else None
        if before is None:
            self._keep_references(op.entry)
        draft.changes[name] = op.entry if before is None else self._appended(before, op.entry)

    def _keep_references(self, entry: TreeObject) -> None:
        if entry.type == DIRREF:
            for ref in entry.data:
                self._tree.keep(ref)
        elif entry.type == DIR:
            for below in entry.data.values():
                self._keep_references(below)

    def _appended(self, before: Entry, addition: TreeObject) -> _Growing:
        if isinstance(before, _Draft) or (isinstance(before, TreeObject) and before.type in (DIR, DIRREF)):
            raise FluxError(errno.EISDIR)
        if isinstance(before, TreeObject):
            if before.type == SYMLINK:
                raise FluxError(errno.EOPNOTSUPP)
            if before.type == VAL:
                before = treeobj.valref([self._stored(before)])
            before = _Growing(before)
        before.refs.append(self._stored(addition))
        return before

    def _stored(self, value: TreeObject) -> str:
        try:
            return self._tree.store(value.value())
        except ProtocolError:
            raise FluxError(errno.EPROTO) from None

    def finish(self) -> str:
        """Store all directories, and return the blobref of the new root. FluxError EPROTO for invalid base64."""
        try:
            ref = self._store(self._root)
        except ProtocolError as error:
            raise FluxError(errno.EPROTO, str(error)) from None
        except RecursionError:
            raise FluxError(errno.EINVAL, TOO_DEEP) from None
        return ref

    def succeed(self) -> None:
        """Release the old versions of directories that the new root replaces."""
        for replaced in self._replaced:
            self._tree.replace(replaced)

    def _store(self, draft: _Draft, depth: int = 0) -> str:
        if depth >= MAX_TREE_DEPTH:
            # Refuse trees that are too deep for `flux dump` and `flux restore`.
            raise FluxError(errno.EINVAL, TOO_DEEP)
        changes = {
            name: None if entry is None else self._finished(entry, depth) for name, entry in draft.changes.items()
        }
        ref = self._tree.store_directory(changed(draft.before, changes))
        if draft.ref not in ("", ref):
            self._replaced.append(draft.ref)
        return ref

    def _finished(self, entry: Entry, depth: int) -> TreeObject:
        """The final form of an entry, in which it is stored."""
        if isinstance(entry, _Draft):
            return treeobj.dirref(self._store(entry, depth + 1))
        if isinstance(entry, _Growing):
            return extended(entry.before, entry.refs)
        if entry.type == DIR:
            return treeobj.dirref(self._store(_inline(entry), depth + 1))
        if entry.type == VAL and entry.size > MAX_STRING_SIZE:
            return treeobj.valref([self._stored(entry)])
        return entry


def _inline(entry: TreeObject) -> _Draft:
    """A draft of a directory that a client has sent with its entries. It must be stored as a separate blob."""
    draft = _Draft(_EMPTY)
    draft.changes.update(entry.data)
    return draft


class Statistics:
    """Statistics about the sizes of transactions, for the service ``kvs.stats-get``.

    They are computed by Welford's method, and have the form of the statistics of flux-core's modules.
    """

    def __init__(self) -> None:
        self._count = 0
        self._least = self._most = 0
        self._mean = self._squares = 0.0

    def add(self, value: int) -> None:
        """Add the size of one transaction."""
        self._least = min(self._least, value) if self._count else value
        self._most = max(self._most, value) if self._count else value
        self._count += 1
        distance = value - self._mean
        self._mean += distance / self._count
        self._squares += distance * (value - self._mean)

    def json(self) -> dict[str, Any]:
        """``{count, min, mean, stddev, max}``."""
        deviation = math.sqrt(self._squares / (self._count - 1)) if self._count > 1 else 0.0
        return {
            "count": self._count,
            "min": self._least,
            "mean": self._mean,
            "stddev": deviation,
            "max": self._most,
        }
