"""The table of a sandbox's mounts, and the resolution of paths in it.

A mount point cannot be created in a read-only directory. So to add ``/usr/workspace``, ``/usr`` is *rebuilt*: it
becomes an empty directory, in which each of its real entries is mounted. The root is always rebuilt.

That would take seconds for ``/usr/bin``, so it is *extended* instead: it becomes a directory of links to the
*original*, which is mounted beside it. There, programs still find their ``../lib``.

A *crowded* directory, such as a site's scratch root, also has too many entries to mount. Those that the policy does
not mention become links into the *mirror*, a single mount of the whole machine.
"""

from __future__ import annotations

import errno
from contextlib import suppress

from pytest_flux.sandbox import MARKER, MIRROR
from pytest_flux.sandbox.copies import copy_directory, copy_link, is_placeholder
from pytest_flux.sandbox.policy import Policy, is_within
from pytest_flux.system.unpatched import os

PRIVATE, WRITABLE, READABLE = "private", "writable", "readable"
REBUILT, LINK, MASKED, DEVICES, PROCESSES = "rebuilt", "link", "masked", "devices", "processes"
EXTENDED, ORIGINAL = "extended", "original"
COPIED, LARGE, CROWDED, MIRRORED = "copied", "large", "crowded", "mirrored"

MAX_LINKS = 40
_MAX_MOUNTS = 2900
"""bubblewrap accepts 9,000 arguments, three for each mount. Links are faster, but programs such as `find` notice."""
_ORIGINAL_SUFFIX = ".original"


class Mounts:
    """``kinds`` has the kind of each mount point. Private files are stored below ``storage``, by their full paths."""

    def __init__(self, storage: str, kinds: dict[str, str]) -> None:
        self.storage = storage
        self.kinds = kinds

    def kind_of(self, path: str) -> str:
        """The kind of the mount that contains a resolved path."""
        while not self.is_mount_point(path):
            path = os.path.dirname(path)
        return self.kinds[path]

    def is_mount_point(self, path: str) -> bool:
        """Whether a resolved path has an entry that still applies. The test may replace a large part of a copy."""
        return path in self.kinds and (self.kinds[path] != LARGE or is_placeholder(self.storage + path))

    def outside(self, path: str) -> str:
        """The place at which the processes outside find the file at a resolved path."""
        kind = self.kind_of(path)
        if kind == ORIGINAL:
            return path.replace(_ORIGINAL_SUFFIX, "", 1)
        if kind == MIRRORED:
            return path.removeprefix(MIRROR) or "/"
        return self.storage + path if kind in (PRIVATE, EXTENDED, COPIED, CROWDED) else path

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
            if links > MAX_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            if os.path.isabs(target):
                resolved = "/"
            names[:0] = target.split("/")
        return resolved

    def _read_link(self, path: str) -> str | None:
        if path == MARKER:
            return os.path.dirname(self.storage)
        if self.is_mount_point(path) and self.kinds[path] != LINK:
            return None
        # In the sandbox, the storage is a link to the root, so that both names of a private file work there.
        if os.path.basename(path) == os.path.basename(self.storage) and os.path.realpath(path) == self.storage:
            return "/"
        try:
            return os.readlink(self.outside(path))
        except OSError:
            return None


def plan_mounts(policy: Policy, storage: str) -> Mounts:
    """Return the mounts for a policy, and create the private directories. Raises SandboxError and OSError."""
    mounts = Mounts(storage, {"/dev": DEVICES, "/proc": PROCESSES, MIRROR: MIRRORED})
    _rebuild(mounts, "/")
    for directory in policy.extended:
        _extend(mounts, directory)
    _copy(mounts, policy)
    groups = {PRIVATE: policy.private, COPIED: policy.copied, WRITABLE: policy.writable, READABLE: policy.readable}
    wanted = [
        (name, kind)
        for kind, paths in groups.items()
        for path in paths
        if kind == PRIVATE or os.path.exists(path)
        # A link may lead into a private directory, or out of one.
        for name in (os.path.normpath(path), os.path.realpath(path))
    ]
    # Outer directories come first, because they decide what is visible further down.
    for path, kind in sorted(dict.fromkeys(wanted), key=lambda each: each[0].count("/")):
        if kind == COPIED:
            _connect_copy(mounts, path)
        else:
            _add(mounts, mounts.resolve(path), kind)
    for path in map(mounts.resolve, policy.private):
        if mounts.kinds.get(path) == PRIVATE and mounts.kind_of(os.path.dirname(path)) == COPIED:
            # The copy has this empty directory already, and a job could not remove or rename a mount point.
            del mounts.kinds[path]
    for path in map(mounts.resolve, policy.sockets):
        if mounts.kind_of(path) in (READABLE, WRITABLE):
            if mounts.kind_of(os.path.dirname(path)) == READABLE:
                # bubblewrap 0.4 cannot mount anything on a socket.
                _rebuild(mounts, os.path.dirname(path))
            mounts.kinds[path] = MASKED
    _limit_mounts(mounts, [mounts.resolve(path) for path in (*policy.sockets, *(path for path, _ in wanted))])
    if not policy.copied and CROWDED not in mounts.kinds.values():
        del mounts.kinds[MIRROR]
    return mounts


def _copy(mounts: Mounts, policy: Policy) -> None:
    excluded = {
        os.path.realpath(path) for path in (*policy.private, *policy.copied, *policy.writable, *policy.sockets)
    }
    for directory in sorted({os.path.realpath(path) for path in policy.copied}):
        mounts.kinds[directory] = COPIED
        mounts.kinds.update(dict.fromkeys(copy_directory(directory, mounts.storage, excluded), LARGE))


def _connect_copy(mounts: Mounts, name: str) -> None:
    """Fit a copy into the directories around it, once their kinds are known."""
    real, path = os.path.realpath(name), mounts.resolve(name)
    if name == real and mounts.kind_of(os.path.dirname(real)) == COPIED:
        # A job could not remove or rename a mount point.
        del mounts.kinds[real]
    elif path != real and mounts.kind_of(path) == PRIVATE:
        # A private directory hides the link by which the user has named the copy.
        _make_directories(os.path.dirname(mounts.storage + path))
        os.symlink(os.path.relpath(real, os.path.dirname(path)), mounts.storage + path)


def _limit_mounts(mounts: Mounts, needed: list[str]) -> None:
    """Turn the largest rebuilt directories into crowded ones. The ``needed`` paths keep their real names."""
    entries: dict[str, list[str]] = {
        path: [] for path, kind in mounts.kinds.items() if kind == REBUILT and path != "/"
    }
    for path, kind in mounts.kinds.items():
        if kind in (READABLE, LINK) and os.path.dirname(path) in entries:
            entries[os.path.dirname(path)].append(path)
    for directory in sorted(entries, key=lambda each: len(entries[each]), reverse=True):
        if len(mounts.kinds) <= _MAX_MOUNTS:
            return
        mounts.kinds[directory] = CROWDED
        _make_directories(mounts.storage + directory)
        needed_here = [path for path in needed if is_within(path, directory)]
        for path in entries[directory]:
            if any(is_within(each, path) for each in needed_here):
                continue
            if mounts.kinds.pop(path) == LINK:
                copy_link(path, mounts.storage + path)
            else:
                os.symlink(MIRROR + path, mounts.storage + path)


def _add(mounts: Mounts, path: str, kind: str) -> None:
    present = mounts.kind_of(path)
    if kind == READABLE and (path in mounts.kinds or present not in (PRIVATE, REBUILT)):
        return
    if kind == PRIVATE:
        _make_directories(mounts.storage + path)
        existing = path
        while not os.path.isdir(existing):
            existing = os.path.dirname(existing)
        if existing != path and mounts.kind_of(existing) == READABLE:
            _rebuild(mounts, existing)
    if kind != present:
        mounts.kinds[path] = kind


def _make_directories(path: str) -> None:
    """Like ``os.makedirs()``, but no umask may make any of them writable by others: a job's TMPDIR may lie below."""
    if not os.path.isdir(path):
        _make_directories(os.path.dirname(path))
        os.makedirs(path, 0o755, exist_ok=True)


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
