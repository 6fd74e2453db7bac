"""Watch one key for changes (flux-core's modules/kvs-watch/kvs-watch.c)."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.kvs import tree
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.treeobj import DIR, DIRREF, VAL, VALREF, TreeObject, normalize_key

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.kvs.tree import Credentials, Lookup

_MODIFIERS = tree.WATCH_FULL | tree.WATCH_UNIQ | tree.WATCH_APPEND | tree.WATCH_INITIAL_SENTINEL
_OVERWRITTEN = "value of key watched with WATCH_APPEND overwritten"


def check_flags(flags: int, *, is_streaming: bool) -> None:
    """Raise FluxError, in Flux's words, if the flags of a watch contradict each other or the request."""
    watch, stream = flags & tree.WATCH, flags & tree.STREAM
    if watch and not is_streaming:
        raise FluxError(errno.EPROTO, "KVS watch request rejected without streaming RPC flag")
    if stream and not is_streaming:
        raise FluxError(errno.EPROTO, "KVS stream request rejected without streaming RPC flag")
    if watch and stream:
        raise FluxError(errno.EINVAL, "Cannot KVS watch and stream at the same time")
    if not watch and flags & _MODIFIERS:
        raise FluxError(errno.EINVAL, "Must set KVS watch flag with other watch flags")
    if not flags & tree.WATCH_APPEND and flags & tree.WATCH_INITIAL_SENTINEL:
        raise FluxError(errno.EINVAL, "Must set KVS watch append flag with initial sentinel flag")


class Watch:
    """One watcher of a key.

    ``tell`` is called with each value, and with None after the initial values. ``end`` is called with the error that
    ends the watch, or None if it is complete. If a value is sent in parts, sending pauses while ``is_open`` returns
    False, until ``resume`` is called. ``first`` is the number of the first part to send. While ``waits`` is true, the
    key may be missing. As in flux-core, an overwritten value is noticed only if it has fewer parts than were sent,
    unless ``compares`` is true: then the last part that was sent must also be unchanged.
    """

    __slots__ = (
        "_compares",
        "_end",
        "_flags",
        "_is_open",
        "_last_ref",
        "_previous",
        "_seen",
        "_tell",
        "_told",
        "count",
        "credentials",
        "finished",
        "key",
        "waits",
    )

    def __init__(
        self,
        key: str,
        flags: int,
        credentials: Credentials,
        tell: Callable[[TreeObject | None], None],
        end: Callable[[FluxError | None], None],
        *,
        is_open: Callable[[], bool] = lambda: True,
        first: int = 0,
        compares: bool = False,
    ) -> None:
        self.key = normalize_key(key)
        self.credentials = credentials
        self.finished = False
        self.waits = bool(flags & tree.WAITCREATE) and first == 0
        self._flags = flags
        self._tell = tell
        self._end = end
        self._is_open = is_open
        self._told = first > 0
        self.count = first
        self._compares = compares
        self._last_ref: str | None = None
        self._seen = -1
        self._previous: TreeObject | None = None

    @property
    def is_full(self) -> bool:
        """Whether the watcher checks every commit, because a new link or parent directory can change the value."""
        return bool(self._flags & tree.WATCH_FULL)

    def look(self, where: Lookup, owner: int, sequence: int) -> None:
        """Check a root that this watcher has not seen yet."""
        if sequence <= self._seen:
            return
        self._seen = sequence
        self._check(where, owner, again=False)

    @property
    def _in_pieces(self) -> bool:
        """Whether the value is sent in parts."""
        return bool(self._flags & (tree.WATCH_APPEND | tree.STREAM))

    def resume(self, where: Lookup, owner: int) -> None:
        """Continue to send the parts of a value, because ``is_open`` returns True again."""
        if not self.finished and self._in_pieces:
            self._check(where, owner, again=True)

    def _check(self, where: Lookup, owner: int, *, again: bool) -> None:
        try:
            self.credentials.check(owner)
            self._look(where, again=again)
        except FluxError as error:
            self.fail(error)

    def fail(self, error: FluxError | None) -> None:
        """End the watch."""
        if not self.finished:
            self.finished = True
            self._end(error)

    def _look(self, where: Lookup, *, again: bool) -> None:
        flags, in_pieces = self._flags, self._in_pieces
        # A stream only sends the value that it found first, even if the key has another value now.
        found = self._previous if flags & tree.STREAM else None
        if found is None:
            found = where.find(self.key, flags | (tree.TREEOBJ if in_pieces else 0))
        if found is None and not self.waits:
            raise FluxError(errno.ENOENT)
        # Only wait for the first commit, as flux-core does. If the key is still missing then, the watch fails.
        self.waits = False
        if in_pieces and found is not None and self._has_changed(found):
            # With FULL or UNIQ, flux-core sends only the first value in pieces, and each later one as a tree object.
            flags = self._flags = flags & ~tree.WATCH_APPEND | tree.TREEOBJ
            in_pieces = False
        if found is None:
            pass
        elif in_pieces:
            self._previous = found if flags & (tree.STREAM | tree.WATCH_FULL | tree.WATCH_UNIQ) else None
            self._tell_pieces(where, found, again=again)
        elif flags & (tree.WATCH_FULL | tree.WATCH_UNIQ):
            if self._previous is None or self._has_changed(found):
                self._previous = found
                self._say(found)
        else:
            self._say(found)
        if in_pieces and not self._is_open():
            return
        if flags & tree.WATCH_INITIAL_SENTINEL:
            self._flags &= ~tree.WATCH_INITIAL_SENTINEL
            self._tell(None)
        if self._told and not flags & tree.WATCH:
            # As in flux-core, a stream ends with ENODATA. A request that only waited for a key ends without an error,
            # because it has just got its only answer.
            self.fail(FluxError(errno.ENODATA) if flags & tree.STREAM else None)

    def _has_changed(self, found: TreeObject) -> bool:
        return self._previous is not None and found.encode() != self._previous.encode()

    def _say(self, value: TreeObject) -> None:
        self._told = True
        self._tell(value)

    def _tell_pieces(self, where: Lookup, found: TreeObject, *, again: bool) -> None:
        """Send the parts that were appended since the last check. There is one answer for each blob."""
        if found.type == VAL and self.count and (again or not self._flags & tree.WATCH):
            return
        if self._told and found.type != VALREF:
            raise FluxError(errno.EINVAL, _OVERWRITTEN)
        if found.type == VAL:
            self.count = 1
            self._say(found)
        elif found.type == VALREF:
            refs = found.data
            if len(refs) < self.count:
                raise FluxError(errno.EINVAL, "key watched with WATCH_APPEND shortened")
            if self._compares and self._last_ref is not None and refs[self.count - 1] != self._last_ref:
                raise FluxError(errno.EINVAL, _OVERWRITTEN)
            while self.count < len(refs) and self._is_open() and not self.finished:
                ref = self._last_ref = refs[self.count]
                self.count += 1
                self._say(treeobj.val(where.tree.load(ref)))
        else:
            text = "cannot be watched with WATCH_APPEND" if self._flags & tree.WATCH_APPEND else "cannot be streamed"
            errnum = errno.EISDIR if found.type in (DIR, DIRREF) else errno.EINVAL
            raise FluxError(errnum, f"{found.type} {text}")


class Watchers:
    """The watchers of a namespace, sorted by key, to find those that a commit affects."""

    __slots__ = ("_any", "_by_key")

    def __init__(self) -> None:
        self._any: dict[Watch, None] = {}
        self._by_key: dict[str, dict[Watch, None]] = {}

    def add(self, watch: Watch) -> None:
        """Add a watcher."""
        group = self._any if watch.is_full else self._by_key.setdefault(watch.key, {})
        group[watch] = None

    def remove(self, watch: Watch) -> None:
        """Remove a watcher, if it is there."""
        group = self._any if watch.is_full else self._by_key.get(watch.key)
        if group is not None and watch in group:
            del group[watch]
            if not group and not watch.is_full:
                del self._by_key[watch.key]

    def all(self) -> list[Watch]:
        """Every watcher."""
        return [*self._any, *(watch for group in self._by_key.values() for watch in group)]

    def of(self, keys: dict[str, None]) -> list[Watch]:
        """The watchers that a commit to ``keys`` affects."""
        found = list(self._any)
        if self._by_key:
            if len(keys) <= len(self._by_key):
                groups = [self._by_key[key] for key in keys if key in self._by_key]
            else:
                groups = [group for key, group in self._by_key.items() if key in keys]
            found += [watch for group in groups for watch in group]
        return found

    def __len__(self) -> int:
        return len(self._any) + sum(map(len, self._by_key.values()))

    def __bool__(self) -> bool:
        return bool(self._any or self._by_key)
