"""The table of a sandbox's mounts, and the resolution of paths in it.

A mount point cannot be created in a read-only directory. So to add ``/usr/workspace``, ``/usr`` is *rebuilt*: it
becomes an empty directory, in which each of its real entries is mounted. The root is always rebuilt.

That would take seconds for ``/usr/bin``, so it is *extended* instead: it becomes a directory of links to the
*original*, which is mounted beside it. There, programs still find their ``../lib``.
"""

from __future__ import annotations

import errno
from contextlib import suppress

from pytest_flux.sandbox.policy import Policy
from pytest_flux.system.unpatched import os

PRIVATE, WRITABLE, READABLE = "private", "writable", "readable"
REBUILT, LINK, MASKED, DEVICES, PROCESSES = "rebuilt", "link", "masked", "devices", "processes"
EXTENDED, ORIGINAL = "extended", "original"

_MAX_LINKS = 40
_ORIGINAL_SUFFIX = ".original"


class Mounts:
    """``kinds`` has the kind of each mount point. Private files are stored below ``storage``, by their full paths."""

    def __init__(self, storage: str, kinds: dict[str, str]) -> None:
        self.storage = storage
        self.kinds = kinds

    def kind_of(self, path: str) -> str:
        """The kind of the mount that contains a resolved path."""
        while path not in self.kinds:
            path = os.path.dirname(path)
        return self.kinds[path]

    def outside(self, path: str) -> str:
        """The place at which the processes outside find the file at a resolved path."""
        kind = self.kind_of(path)
        if kind == ORIGINAL:
            return path.replace(_ORIGINAL_SUFFIX, "", 1)
        return self.storage + path if kind in (PRIVATE, EXTENDED) else path

    def resolve(self, path: str) -> str:
        """Return what ``os.path.realpath`` would in the sandbox. Raises OSError for a loop of links.

        The kernel must not resolve private paths outside, where ``..`` and absolute links lead to real files.
        """
        resolved, names, links = "/", path.split("/"), 0
        while names:
            step = os.path.normpath(os.path.join(resolved, names.pop(0)))
            target = self._read_link(step)
            if target is None:
                resolved = step
                continue
            links += 1
            if links > _MAX_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            if os.path.isabs(target):
                resolved = "/"
            names[:0] = target.split("/")
        return resolved

    def _read_link(self, path: str) -> str | None:
        if self.kinds.get(path, LINK) != LINK:
            return None
        # In the sandbox, the storage is a link to the root, so that both names of a private file work there.
        if os.path.basename(path) == os.path.basename(self.storage) and os.path.realpath(path) == self.storage:
            return "/"
        try:
            return os.readlink(self.outside(path))
        except OSError:
            return None


def plan_mounts(policy: Policy, storage: str) -> Mounts:
    """Return the mounts for a policy, and create the private directories. Raises OSError."""
    mounts = Mounts(storage, {"/dev": DEVICES, "/proc": PROCESSES})
    _rebuild(mounts, "/")
    for directory in policy.extended:
        _extend(mounts, directory)
    wanted = [
        (name, kind)
        for kind, paths in ((PRIVATE, policy.private), (WRITABLE, policy.writable), (READABLE, policy.readable))
        for path in paths
        if kind == PRIVATE or os.path.exists(path)
        # A link may lead into a private directory, or out of one.
        for name in (os.path.normpath(path), os.path.realpath(path))
    ]
    # Outer directories come first, because they decide what is visible further down.
    for path, kind in sorted(dict.fromkeys(wanted), key=lambda each: each[0].count("/")):
        _add(mounts, mounts.resolve(path), kind)
    for path in map(mounts.resolve, policy.sockets):
        if mounts.kind_of(path) in (READABLE, WRITABLE):
            mounts.kinds[path] = MASKED
    return mounts


def _add(mounts: Mounts, path: str, kind: str) -> None:
    present = mounts.kind_of(path)
    if kind == READABLE and (path in mounts.kinds or present not in (PRIVATE, REBUILT)):
        return
    if kind == PRIVATE:
        os.makedirs(mounts.storage + path, exist_ok=True)
        existing = path
        while not os.path.isdir(existing):
            existing = os.path.dirname(existing)
        if existing != path and mounts.kind_of(existing) == READABLE:
            _rebuild(mounts, existing)
    if kind != present:
        mounts.kinds[path] = kind


def _extend(mounts: Mounts, directory: str) -> None:
    original = directory + _ORIGINAL_SUFFIX
    _rebuild(mounts, os.path.dirname(directory))
    mounts.kinds.update({directory: EXTENDED, original: ORIGINAL})
    os.makedirs(mounts.outside(directory))
    # Outside, these links lead nowhere, so the test cannot write to a real program through them.
    for name in os.listdir(directory):
        os.symlink(f"{original}/{name}", f"{mounts.storage}{directory}/{name}")


def _rebuild(mounts: Mounts, directory: str) -> None:
    mounts.kinds[directory] = REBUILT
    with suppress(PermissionError):
        for name in os.listdir(directory):
            path = os.path.join(directory, name)
            # Leave out entries that cannot be examined, such as the FUSE mounts of other users.
            if os.path.lexists(path):
                mounts.kinds.setdefault(path, LINK if os.path.islink(path) else READABLE)
