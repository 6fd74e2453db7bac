"""The changes that `flux fsck --repair` makes to a damaged key-value store.

flux-core repairs only while the KVS is unloaded: it stores a new tree, and makes its root the newest checkpoint. A
running KVS would not notice that checkpoint, so it gets the same changes as a transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pytest_flux.client.handle import instance_time
from pytest_flux.client.kvs import NO_MERGE, PRIMARY, SYNC, Kvs
from pytest_flux.embedded.commands.command import CommandError, explaining
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.kvs_tree import walk
from pytest_flux.protocol.treeobj import DIR, DIRREF

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.embedded.commands.content.content import BlobClient
    from pytest_flux.protocol.kvs_tree import Found
    from pytest_flux.protocol.treeobj import TreeObject

    Change = tuple[tuple[str, ...], TreeObject | None]

LOST_AND_FOUND = "lost+found"


def commit_to_kvs(flux: Flux, changes: Sequence[Change] = ()) -> str:
    """Commit changes to the running KVS, and return its root, which is now a checkpoint. Raises CommandError."""
    transaction = Kvs(flux, PRIMARY).transaction()
    for path, entry in changes:
        if entry is None:
            transaction.unlink(".".join(path))
        else:
            transaction.put_entry(".".join(path), entry)
    with explaining("cannot repair"):
        return transaction.commit(NO_MERGE | SYNC).ref


class Repair:
    """Collects repairs of the tree ``root``, and commits them. With ``is_live``, that is the running KVS."""

    def __init__(self, client: BlobClient, root: str, *, is_live: bool) -> None:
        self._client = client
        self._root = root
        self._is_live = is_live
        self._changes: list[Change] = []
        self.jobs: dict[str, None] = {}
        self.moved = 0
        self.unlinked = 0

    def contains(self, found: Found) -> bool:
        """Whether the tree has this very entry. With --rootref, its key may since have got a healthy value."""
        return self._find(found.path) == found.entry

    def unlink(self, found: Found) -> None:
        """Remove a directory whose blob is missing."""
        self._changes.append((found.path, None))
        self.unlinked += 1

    def move(self, found: Found) -> None:
        """Move a value to lost+found, without the blobs that are missing."""
        refs = [ref for ref, blob in zip(found.entry.data, found.blobs, strict=True) if isinstance(blob, bytes)]
        self._changes.append(((LOST_AND_FOUND, *found.path), treeobj.valref(refs) if refs else treeobj.val(b"")))
        self._changes.append((found.path, None))
        self.moved += 1

    def move_job(self, key: str) -> None:
        """Move the whole directory of a job to lost+found, because blobs of it are missing."""
        self.jobs[key] = None

    def commit(self) -> bool:
        """Commit the repairs. Return whether there were any. Raises CommandError."""
        if not self._changes:
            return False
        self._apply()
        for key in self.jobs:
            self._move_directory(key)
        if self._changes:
            self._apply()
        if not self._is_live:
            with explaining("cannot repair"):
                self._client.put_checkpoint(self._root, instance_time(self._client.flux))
        return True

    def _move_directory(self, key: str) -> None:
        path = tuple(key.split("."))
        entry = self._find(path)
        if entry is None or entry.type != DIRREF:
            return
        try:
            for found in walk(self._client.load, entry.data[0], load_values=lambda _: b""):
                if found.entry.type not in (DIR, DIRREF):
                    self._changes.append(((LOST_AND_FOUND, *path, *found.path), found.entry))
        except (FluxError, ProtocolError) as error:
            raise CommandError(f"cannot move {key}: {error}") from None
        self._changes.append((path, None))

    def _apply(self) -> None:
        changes, self._changes = self._changes, []
        if self._is_live:
            self._root = commit_to_kvs(self._client.flux, changes)
            return
        with explaining("cannot repair"):
            self._client.learn_hash()
            # Removals come first, because lost+found itself may be a directory whose blob is missing.
            for path, entry in sorted(changes, key=lambda change: change[1] is not None):
                self._root = self._store_changed(treeobj.dirref(self._root), path, entry)

    def _store_changed(self, directory: TreeObject | None, path: Sequence[str], entry: TreeObject | None) -> str:
        """Store a copy of a directory in which ``path`` is set to ``entry`` or removed, and return its blobref."""
        entries = self._entries(directory)
        name, *below = path
        if below:
            entries[name] = treeobj.dirref(self._store_changed(entries.get(name), below, entry))
        elif entry is None:
            entries.pop(name, None)
        else:
            entries[name] = entry
        return self._client.store(treeobj.directory(entries).encode())

    def _find(self, path: Sequence[str]) -> TreeObject | None:
        entry: TreeObject | None = treeobj.dirref(self._root)
        try:
            for name in path:
                entry = self._entries(entry).get(name)
        except FluxError, ProtocolError:
            return None
        return entry

    def _entries(self, entry: TreeObject | None) -> dict[str, TreeObject]:
        """Return the contents of a directory; anything else has none. Raises FluxError, ProtocolError."""
        if entry is not None and entry.type == DIRREF:
            entry = treeobj.load_treeobj(self._client.load(entry.data[0]))
        if entry is None or entry.type != DIR:
            return {}
        return dict(entry.data)
