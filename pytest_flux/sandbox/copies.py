"""``sandbox_copy=``: copy real directories into the storage of a sandbox, except for their large parts.

bubblewrap 0.4 has no overlays, and a hard link would let a job change the original. So small files are really copied.
A *large part* gets an empty *placeholder* instead, on which the original is mounted read-only. Mounts are slow, and
none can be added to a running sandbox, so the fallback is a link into ``MIRROR``.

The test is not confined. So no link that we create leads to a real file when it is followed outside the sandbox.

``path()`` and ``program()`` copy the large part that they need, unless it is a file. If a setting names a
subdirectory of a large directory, the rest of that directory is copied too if it fits. Sockets and devices are not
copied.

Jobs can notice the links, because ``pwd -P`` shows the mirror and ``find`` needs ``-L``. They stand for the large
parts beyond ``MAX_PLACEHOLDERS``, and for the other entries of a large directory in which the test has changed one.
In a copy, the absolute target of a link starts with ``STORAGE``.
"""

from __future__ import annotations

import stat
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from pytest_flux.sandbox import MARKER, MIRROR, STORAGE, SandboxError
from pytest_flux.sandbox.policy import is_within
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.unpatched import open, os, shutil, tempfile

MIB = 2**20
LARGE_FILE_BYTES = 16 * MIB
LARGE_DIRECTORY_BYTES, LARGE_DIRECTORY_ENTRIES = 64 * MIB, 2000
MAX_BYTES, MAX_ENTRIES = 512 * MIB, 50_000
"""The limits for the bytes that we copy from one directory, and for the entries that we examine in it."""
MAX_PLACEHOLDERS = 100

_SIGNS_OF_ENVIRONMENT = ("pyvenv.cfg", "conda-meta")
_PLACEHOLDER_TIME = 86400
"""The time of modification that tells a placeholder from a file that has replaced it."""


class _Entry(NamedTuple):
    path: str
    status: os.stat_result
    is_large: bool


def copy_directory(directory: str, storage: str, excluded: Collection[str]) -> list[str]:
    """Copy the content of a directory, and return the paths of the placeholders. Raises SandboxError and OSError.

    The ``excluded`` paths are left out, because the sandbox puts something else there.
    """
    try:
        entries = _Survey(directory, excluded).select_all()
    except SandboxError:
        # Only as a last resort, because the neighbors of an excluded path become read-only, and some become links.
        entries = _Survey(directory, excluded, spares_neighbors=True).select_all()
    # A link to a directory differs more from the original than a link to a file, so directories come first.
    large = sorted((not stat.S_ISDIR(each.status.st_mode), each.path) for each in entries if each.is_large)
    placeholders = [path for _, path in large[:MAX_PLACEHOLDERS]]
    os.makedirs(storage + directory, exist_ok=True)
    # The user has named this directory so that jobs can write to it, even if the original is read-only.
    os.chmod(storage + directory, stat.S_IMODE(os.stat(directory).st_mode) | stat.S_IRWXU)
    _write(entries, directory, storage + directory, placeholders)
    # The excluded paths still need their mount points.
    _restrict([each for each in entries if not any(is_within(path, each.path) for path in excluded)], storage)
    return placeholders


def is_placeholder(place: str) -> bool:
    """Whether a placeholder is still there. Removing it from outside also unmounts the original in the sandbox."""
    try:
        status = os.lstat(place)
    except OSError:
        return False
    return status.st_mtime == _PLACEHOLDER_TIME and not status.st_mode & stat.S_IWUSR


def make_private(path: str, storage: str) -> None:
    """Copy enough of the large parts that contain a real path for the test to change it. A large file stays."""
    step = ""
    for name in path.split("/")[1:]:
        step += f"/{name}"
        place = storage + step
        if is_placeholder(place) or (os.path.islink(place) and os.readlink(place) == MIRROR + step):
            _replace_with_copy(step, storage)
        if os.path.islink(place):
            # A job may have created this link, so it may lead out of the storage.
            return


def _replace_with_copy(path: str, storage: str) -> None:
    entries = _Survey(path, ()).select_top()
    if entries[0].is_large:
        return
    place = storage + path
    # Jobs may be running, and must not see half a copy.
    staging = tempfile.mkdtemp(dir=os.path.dirname(storage))
    try:
        _write(entries, path, f"{staging}/copy", ())
        with _writable(os.path.dirname(place)):
            if os.path.islink(place):
                os.unlink(place)
            os.rename(f"{staging}/copy", place)
    finally:
        discard_tree(staging)
    _restrict(entries, storage)


@contextmanager
def _writable(directory: str) -> Iterator[None]:
    mode = os.stat(directory).st_mode
    os.chmod(directory, mode | stat.S_IWUSR)
    try:
        yield
    finally:
        os.chmod(directory, mode)


class _Survey:
    """Decides what to copy of ``root`` before anything is written. Parents are listed before their content.

    A directory above an excluded path cannot be a large part. If it is large and the survey ``spares_neighbors``, its
    other files and subdirectories become large parts instead.
    """

    def __init__(self, root: str, excluded: Collection[str], *, spares_neighbors: bool = False) -> None:
        self._spares_neighbors = spares_neighbors
        self._root = root
        self._excluded = excluded
        self._examined = 0

    def select_all(self) -> list[_Entry]:
        """The content of the root, without that of its large parts."""
        entries = list(self._select_in(self._root))
        if sum(map(_bytes_to_copy, entries)) > MAX_BYTES:
            raise self._too_large(f"{MAX_BYTES // MIB} MiB of small files")
        return entries

    def select_top(self) -> list[_Entry]:
        """The root and its content. In a large directory, every entry but a link counts as a large part."""
        top = _examine(self._root)
        if not stat.S_ISDIR(top.status.st_mode):
            return [top]
        return self._select_if_small(top) or [
            top._replace(is_large=False),
            *(each._replace(is_large=not stat.S_ISLNK(each.status.st_mode)) for each in self._list(top.path)),
        ]

    def _select_in(self, directory: str, *, is_large: bool = False) -> Iterator[_Entry]:
        for entry in self._list(directory):
            if any(is_within(path, entry.path) for path in self._excluded):
                yield entry._replace(is_large=False)
                is_spared = self._spares_neighbors and self._select_if_small(entry) is None
                yield from self._select_in(entry.path, is_large=is_spared)
            elif is_large and stat.S_IFMT(entry.status.st_mode) in (stat.S_IFREG, stat.S_IFDIR):
                yield entry._replace(is_large=True)
            else:
                yield from self._select_if_small(entry) or [entry._replace(is_large=True)]

    def _select_if_small(self, top: _Entry) -> list[_Entry] | None:
        if top.is_large:
            return None
        entries, pending, size = [top], [top], 0
        while pending:
            parent = pending.pop()
            if stat.S_ISDIR(parent.status.st_mode) and not parent.is_large:
                for entry in self._list(parent.path):
                    size += _bytes_to_copy(entry)
                    if size > LARGE_DIRECTORY_BYTES or len(entries) > LARGE_DIRECTORY_ENTRIES:
                        return None
                    entries.append(entry)
                    pending.append(entry)
        return entries

    def _list(self, directory: str) -> Iterator[_Entry]:
        # Other programs, such as the workers of xdist, may remove files meanwhile.
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as listing:
            for each in listing:
                self._examined += 1
                if self._examined > MAX_ENTRIES:
                    raise self._too_large(f"{MAX_ENTRIES:,} files and directories")
                if each.path not in self._excluded:
                    with suppress(FileNotFoundError, PermissionError):
                        yield _examine(each.path)

    def _too_large(self, limit: str) -> SandboxError:
        return SandboxError(
            f"cannot copy {self._root}, which has more than {limit}: in sandbox_copy=, name only the subdirectories "
            "that must be writable"
        )


def _examine(path: str) -> _Entry:
    """Treat an unreadable entry as a large part, so that jobs get the same error as without a sandbox."""
    status = os.lstat(path)
    if stat.S_ISDIR(status.st_mode):
        is_environment = any(os.path.lexists(f"{path}/{name}") for name in _SIGNS_OF_ENVIRONMENT)
        is_large = is_environment or path.endswith("/.git") or not os.access(path, os.R_OK | os.X_OK)
    else:
        is_large = stat.S_ISREG(status.st_mode) and (
            status.st_size > LARGE_FILE_BYTES or not os.access(path, os.R_OK)
        )
    return _Entry(path, status, is_large)


def _bytes_to_copy(entry: _Entry) -> int:
    return entry.status.st_size if stat.S_ISREG(entry.status.st_mode) and not entry.is_large else 0


def _write(entries: list[_Entry], root: str, destination: str, placeholders: Collection[str]) -> None:
    """Create the entries below ``destination``, which corresponds to ``root``. Sockets and devices are left out."""
    times = {}
    for path, status, is_large in entries:
        place, mode = destination + path.removeprefix(root), status.st_mode
        with suppress(FileNotFoundError):
            if is_large and path in placeholders:
                _write_placeholder(place, mode)
            elif is_large:
                os.symlink(MIRROR + path, place)
            elif stat.S_ISLNK(mode):
                copy_link(path, place)
            elif stat.S_ISFIFO(mode):
                os.mkfifo(place)
                os.chmod(place, mode & 0o777)
            elif stat.S_ISDIR(mode):
                os.mkdir(place, stat.S_IRWXU)
                os.chmod(place, stat.S_IMODE(mode) | stat.S_IRWXU)
                times[place] = status
            elif stat.S_ISREG(mode):
                shutil.copyfile(path, place)
                # As with `cp -p`, a set-id bit must not grant the rights of another owner.
                if mode & (stat.S_ISUID | stat.S_ISGID) and not _has_same_owner(os.stat(place), status):
                    mode &= 0o777
                os.chmod(place, stat.S_IMODE(mode))
                times[place] = status
    # make and Python's bytecode depend on the times. That of a directory changes until it is complete.
    for place, status in times.items():
        os.utime(place, ns=(status.st_atime_ns, status.st_mtime_ns))


def _has_same_owner(first: os.stat_result, second: os.stat_result) -> bool:
    return (first.st_uid, first.st_gid) == (second.st_uid, second.st_gid)


def _restrict(entries: list[_Entry], storage: str) -> None:
    """Take the write permission from the complete copies of read-only directories."""
    for path, status, is_large in entries:
        if stat.S_ISDIR(status.st_mode) and not is_large and not status.st_mode & stat.S_IWUSR:
            os.chmod(storage + path, stat.S_IMODE(status.st_mode) | stat.S_IRUSR | stat.S_IXUSR)


def _write_placeholder(place: str, mode: int) -> None:
    # Jobs would not see what the test writes here, so the permissions forbid it.
    if stat.S_ISDIR(mode):
        os.mkdir(place, 0o500)
    else:
        open(place, "xb").close()
        os.chmod(place, 0)
    os.utime(place, (_PLACEHOLDER_TIME, _PLACEHOLDER_TIME))


def copy_link(path: str, place: str) -> None:
    """Copy a link. If it could lead out of the storage, route it through a name that only the sandbox has."""
    target, directory = os.readlink(path), os.path.dirname(path)
    if os.path.isabs(target) or target.split("/").count("..") > directory.count("/"):
        target = f"{MARKER}/{STORAGE}{os.path.join(directory, target)}"
    os.symlink(target, place)
