"""Read directories of the key-value store through a cache, and look up keys."""

from __future__ import annotations

import errno
from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.embedded.broker.kvs.directory import Directory, directory_of, weight
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import decode_blobref, encode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import ROLE_OWNER, ROLE_USER
from pytest_flux.protocol.treeobj import DIR, DIRREF, ROOT, SYMLINK, VAL, VALREF, TreeObject, normalize_key

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.kvs.content_store import ContentStore

ENOTRECOVERABLE = getattr(errno, "ENOTRECOVERABLE", 131)

# The capacity of the cache: the number of entries in all cached directories, plus the number of blobs that the
# entries refer to. Each version of a directory counts separately.
_CAPACITY = 1 << 17
# The largest value, in bytes, that still fits into a message as base64. libflux has the same limit.
_LARGEST_VALUE = 192 << 20


class Tree:
    """Reads and stores blobs and directories, by blobref. Raises the errors of the content store."""

    def __init__(self, content: ContentStore) -> None:
        self._content = content
        self._directories: OrderedDict[str, tuple[TreeObject, int]] = OrderedDict()
        self._size = 0
        self.faults = 0

    def load(self, ref: str) -> bytes:
        """Load a blob. FluxError ENOENT if it does not exist, EINVAL if ``ref`` is not a blobref."""
        try:
            digest = decode_blobref(ref)
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        return self._content.load(digest)

    def store(self, data: bytes) -> str:
        """Store a blob and return its blobref."""
        return encode_blobref(self._content.hash_name, self._content.store(data))

    def directory(self, ref: str, *, is_root: bool = False) -> TreeObject:
        """Load the directory with the blobref ``ref``.

        If the blob is not a directory, raises FluxError: EINVAL if ``is_root`` is set, ENOTRECOVERABLE otherwise.
        """
        found = self._directories.get(ref)
        if found is not None:
            self._directories.move_to_end(ref)
            return found[0]
        self.faults += 1
        data = self.load(ref)
        try:
            loaded = treeobj.load_treeobj(data)
        except ProtocolError:
            loaded = None
        if loaded is None or loaded.type != DIR:
            raise FluxError(errno.EINVAL if is_root else ENOTRECOVERABLE)
        directory = directory_of(loaded.data)
        self._remember(ref, directory)
        return directory

    def store_directory(self, directory: TreeObject) -> str:
        """Store a directory and return its blobref. ProtocolError if a name is not Unicode."""
        if isinstance(directory, Directory) and directory.is_written_late:
            digest = directory.digest(self._content.hash_name)
            self._content.hold(digest, directory)
            ref = encode_blobref(self._content.hash_name, digest)
        else:
            ref = self.store(directory.encode())
        self._remember(ref, directory)
        return ref

    def replace(self, ref: str) -> None:
        """Called when a new version has replaced the directory ``ref``.

        The old version is rarely read again, and can be loaded from the content store. So small directories are
        removed from the cache.
        """
        directory, size = self._directories.get(ref, (None, 0))
        if directory is None or isinstance(directory, Directory):
            self._content.supersede(decode_blobref(ref), is_small=directory is not None and not directory.is_large)
        else:
            del self._directories[ref]
            self._size -= size

    def keep(self, ref: str) -> None:
        """Write the directory ``ref``, and all below it, to the store, even if a commit replaces them soon.

        Call this when a second entry or namespace refers to the directory.
        """
        pending, seen = [ref], set[str]()
        while pending and self._content.has_held:
            ref = pending.pop()
            if ref in seen:
                continue
            seen.add(ref)
            try:
                directory = self.directory(ref)
            except FluxError:
                # Skip directories that cannot be read.
                continue
            self._content.keep(decode_blobref(ref))
            for entry in directory.data.values():
                if entry.type == DIRREF:
                    pending += entry.data

    def value(self, entry: TreeObject) -> bytes:
        """The bytes of a value. FluxError EFBIG if they do not fit into a message."""
        if entry.type == VAL:
            return entry.value()
        blobs, room = [], _LARGEST_VALUE
        for ref in entry.data:
            blobs.append(self.load(ref))
            room -= len(blobs[-1])
            if room < 0:
                raise FluxError(errno.EFBIG)
        return b"".join(blobs)

    def resolved(self, entry: TreeObject) -> TreeObject:
        """Replace a value that is stored in blobs by one that contains its data. Return other entries unchanged."""
        return treeobj.val(self.value(entry)) if entry.type == VALREF else entry

    def _remember(self, ref: str, directory: TreeObject) -> None:
        if ref in self._directories:
            self._directories.move_to_end(ref)
            return
        size = weight(directory)
        self._directories[ref] = directory, size
        self._size += size
        while self._size > _CAPACITY and len(self._directories) > 1:
            self._size -= self._directories.popitem(last=False)[1][1]


# Find an entry by its key, and follow links (flux-core's kvs/lookup.c).

READDIR = 1
READLINK = 2
WATCH = 4
WAITCREATE = 8
TREEOBJ = 16
WATCH_FULL = 64
WATCH_UNIQ = 128
WATCH_APPEND = 256
STREAM = 512
WATCH_INITIAL_SENTINEL = 1024
"""Flags of a lookup."""

_MAX_LINKS = 10


class Credentials(NamedTuple):
    """The sender of a request: the user id, and the roles."""

    userid: int
    rolemask: int

    def check(self, owner: int) -> None:
        """Raise FluxError EPERM unless the sender is the instance owner, or a guest who owns the namespace."""
        if not self.rolemask & ROLE_OWNER and not (self.rolemask & ROLE_USER and self.userid == owner):
            raise FluxError(errno.EPERM)


class Lookup(NamedTuple):
    """Looks up keys below a root. ``root_of`` returns the root of another namespace, which links may need."""

    tree: Tree
    root: str
    root_of: Callable[[str], str]

    def find(self, key: str, flags: int = 0) -> TreeObject | None:
        """The entry at ``key``, in the form that ``flags`` request; None if it does not exist.

        FluxError EISDIR, ENOTDIR or EINVAL if the entry has another type, ELOOP for too many links, ENOTSUP for a
        link to a missing namespace, ENOENT for a missing blob.
        """
        key = normalize_key(key)
        if key == ROOT:
            return self._find_root(flags)
        entry = self._walk(self.root, key, flags & (READLINK | TREEOBJ), 0)
        if entry is None or flags & TREEOBJ:
            return entry
        if flags & READLINK and entry.type != SYMLINK:
            raise FluxError(errno.EINVAL)
        if entry.type in (DIR, DIRREF):
            return self._read_directory(entry, flags)
        if flags & READDIR:
            raise FluxError(errno.ENOTDIR)
        return self.tree.resolved(entry)

    def _find_root(self, flags: int) -> TreeObject:
        if flags & TREEOBJ:
            return treeobj.dirref(self.root)
        if not flags & READDIR:
            raise FluxError(errno.EISDIR)
        return self.tree.directory(self.root, is_root=True)

    def _read_directory(self, entry: TreeObject, flags: int) -> TreeObject:
        if not flags & READDIR:
            raise FluxError(errno.EISDIR)
        return entry if entry.type == DIR else self.tree.directory(only_ref(entry))

    def _walk(self, root: str, path: str, keep_link: int, links: int) -> TreeObject | None:
        """Find the entry at ``path`` below ``root``. Follow a link at the end of the path unless ``keep_link``."""
        entry = treeobj.dirref(root)
        names = path.split(".")
        for index, name in enumerate(names):
            if entry.type in (VAL, VALREF):
                return None
            if entry.type == DIRREF:
                found = self.tree.directory(only_ref(entry), is_root=index == 0 and links == 0).data.get(name)
            elif entry.type == DIR:
                found = entry.data.get(name)
            else:
                raise FluxError(ENOTRECOVERABLE)
            is_last = index == len(names) - 1
            if found is not None and found.type == SYMLINK and not (is_last and keep_link):
                if links == _MAX_LINKS:
                    raise FluxError(errno.ELOOP)
                found = self._follow(found, root, links + 1)
            if found is None:
                return None
            entry = found
        return entry

    def _follow(self, link: TreeObject, root: str, links: int) -> TreeObject | None:
        namespace, target = link.data.get("namespace"), link.data["target"]
        if namespace is not None:
            root = self.root_of(namespace)
        if target == ROOT:
            return treeobj.dirref(root)
        return self._walk(root, target, 0, links)


def only_ref(entry: TreeObject) -> str:
    """The blobref of a dirref. FluxError ENOTRECOVERABLE if it has several."""
    if len(entry.data) != 1:
        raise FluxError(ENOTRECOVERABLE)
    ref: str = entry.data[0]
    return ref
