"""Create directories in places where others may write, check who owns them, and remove them with their content.

Launcher and brokers both use this module, because each of them removes the directories if the other is dead.
"""

from __future__ import annotations

import errno
import pwd
import stat
from collections.abc import Callable

from pytest_flux.system.unpatched import os

_LOCAL_FILE_SYSTEMS = "apfs bcachefs btrfs ext2 ext3 ext4 f2fs hfs overlay ramfs rootfs tmpfs xfs zfs".split()

SYSTEM_STATEDIR = "/var/lib/flux"
"""The default of ``--recovery``: the state of the system instance."""

KEPT_STATE = "state"
"""The name of the statedir inside a directory that ``--flux-keep`` has kept."""

# A file system with fewer free bytes or inodes counts as full.
_LEAST_SPACE, _LEAST_FILES = 1 << 20, 32
# The longest TMPDIR that leaves room for the names of sockets. pytest's tmp_path can be longer.
_LONGEST_PARENT = 60
_ATTEMPTS = 100
_OPEN = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


def find_statedir(path: str) -> str:
    """Return the statedir inside ``path`` if that is a kept directory; otherwise ``path`` itself."""
    inner = os.path.join(path, KEPT_STATE)
    is_kept = not os.path.lexists(f"{path}/content.sqlite") and os.path.lexists(f"{inner}/content.sqlite")
    return inner if is_kept else path


def is_working_in(directory: str) -> bool:
    """Whether the working directory is ``directory``, or lies below it."""
    return os.path.join(os.path.realpath("."), "").startswith(os.path.join(os.path.realpath(directory), ""))


def is_local(path: str) -> bool:
    """Whether a path is on a file system of this host alone."""
    import psutil

    kinds = {mount.mountpoint: mount.fstype for mount in psutil.disk_partitions(all=True)}
    path = os.path.realpath(path)
    while path not in kinds and path != "/":
        path = os.path.dirname(path)
    return kinds.get(path) in _LOCAL_FILE_SYSTEMS


def is_full(path: str) -> bool:
    """Whether the file system of a path has next to no space. A process that has failed may have freed a little."""
    try:
        status = os.statvfs(path)
    except OSError:
        return False
    # Some file systems report no size, or no number of files.
    has_no_blocks = status.f_blocks > 0 and status.f_bavail * status.f_frsize < _LEAST_SPACE
    return has_no_blocks or (status.f_files > 0 and status.f_favail < _LEAST_FILES)


def make_socket_directory(suffix: str = "") -> str:
    """Make a new directory in :func:`socket_parent`. Raises OSError."""
    from pytest_flux.system.unpatched import tempfile

    return tempfile.mkdtemp(suffix, "flux-", socket_parent())


def socket_parent() -> str:
    """Return $TMPDIR, or /tmp if the paths of sockets would not fit, or if flux-core would not find its files."""
    from pytest_flux.system.unpatched import tempfile

    parent = os.fsencode(tempfile.gettempdir())
    # The path must be valid UTF-8, because configuration files contain it.
    is_fit = len(parent) <= _LONGEST_PARENT and parent.decode(errors="ignore").encode() == parent
    return os.fsdecode(parent) if is_fit and not should_avoid_as_pattern(os.fsdecode(parent)) else "/tmp"


def should_avoid_as_pattern(path: str) -> bool:
    """Whether flux-core would miss the files below a directory, and /tmp can be used instead.

    It passes the directories of its configuration and of FLUX_SHELL_RC_PATH to glob(3) without quoting them. The
    array jobs of Torque have brackets in TMPDIR. ``*`` and ``?`` do no harm, because they match themselves.
    """
    if "[" not in path and "\\" not in path:
        return False
    from pytest_flux.system.optional_features import forbids_programs

    # Batch scripts run from the run directory.
    return os.access("/tmp", os.W_OK) and not forbids_programs("/tmp")


def make_directory(path: str) -> None:
    """Make a new directory with mode 0700. Raises OSError."""
    os.mkdir(path, 0o700)
    if stat.S_IMODE(os.lstat(path).st_mode) != 0o700:
        os.chmod(path, 0o700)  # The umask has cleared bits of the mode.


def check_private(path: str) -> None:
    """Check that the path is a directory, not a link, that belongs to our user and that others cannot access.

    In /tmp, others may have created a directory of a well-known name first. After a successful check, the directory
    is safe to use: only we can change it, and in a directory with the sticky bit only we can replace it. Raises
    PermissionError, which names path and owner.
    """
    status = os.lstat(path)
    if not stat.S_ISDIR(status.st_mode):
        problem = f"not a directory, but a {'link' if stat.S_ISLNK(status.st_mode) else 'file'}"
    elif status.st_uid != os.geteuid():
        problem = "not ours"
    elif status.st_mode & 0o077:
        problem = f"accessible to others (mode {stat.S_IMODE(status.st_mode):04o})"
    else:
        return
    problem += f", owned by {_name_of(status.st_uid)}: remove it, or use a different TMPDIR"
    raise PermissionError(errno.EPERM, problem, path)


def _name_of(uid: int) -> str:
    try:
        return f"{pwd.getpwuid(uid).pw_name} (uid {uid})"
    except KeyError:
        return f"uid {uid}"


def remove_tree(path: str, identity: tuple[int, int]) -> None:
    """Remove a directory tree, if its root has this device and inode number and belongs to our user.

    Links are removed, never followed. Mounts, and directories of other users, are left alone. It is not an error if
    the directory does not exist. If something cannot be removed, everything else is removed, and then OSError is
    raised.
    """
    _remove_repeatedly(path, identity, os.geteuid())


def discard_tree(path: str) -> None:
    """Remove a directory that we have created, as far as possible, and ignore errors.

    Use this instead of ``shutil.rmtree``, which empties mounts. Unlike :func:`remove_tree`, it does not check owners:
    a job of root may unpack files of any user, and some file systems show one owner for all files.
    """
    try:
        status = os.lstat(path)
        # The first attempt also detects a mount on the directory itself.
        if stat.S_ISDIR(status.st_mode) and not _remove_if_empty(None, path):
            _remove_repeatedly(path, (status.st_dev, status.st_ino), None)
    except OSError:
        pass


def _remove_repeatedly(path: str, identity: tuple[int, int], owner: int | None) -> None:
    # Repeat: a dying process may still create files, and another process that removes the same tree moves directories
    # within it (see _Removal).
    passes = 0
    while (problem := _remove(path, identity, owner)) is not None:
        passes += 1
        if passes == _ATTEMPTS or (passes > 1 and problem.errno != errno.ENOTEMPTY):
            raise problem


def _remove(path: str, identity: tuple[int, int], owner: int | None) -> OSError | None:
    """Make one pass over the tree. Return None if it is gone, else the first problem."""
    try:
        directory = os.open(path, _OPEN)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return None
        raise
    try:
        status = os.fstat(directory)
        if (status.st_dev, status.st_ino) != identity or owner not in (None, status.st_uid):
            return None
        # gVisor may follow a link despite O_NOFOLLOW.
        if os.path.islink(path):
            return None
        _make_writable(directory, status.st_mode)
        problem = _Removal(directory, owner).run()
    finally:
        os.close(directory)
    try:
        os.rmdir(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        return problem or error
    return None


def _make_writable(directory: int, mode: int) -> None:
    # `cp -a` gives its target directory the mode of the source, which may be read-only.
    if mode & stat.S_IRWXU != stat.S_IRWXU:
        os.fchmod(directory, 0o700)


class _Removal:
    """Removes the content of an open directory, as far as possible.

    It uses descriptors, not paths, because another process could replace a path by a link. It moves subdirectories up
    instead of descending into them: a tree may be deeper than the limits of descriptors and of the stack.
    """

    __slots__ = ("_device", "_directory", "_moved", "_owner", "_token")

    def __init__(self, directory: int, owner: int | None) -> None:
        self._owner = owner
        self._directory = directory
        self._device = os.fstat(directory).st_dev
        self._token = os.urandom(4).hex()
        self._moved = 0

    def run(self) -> OSError | None:
        """Remove everything, and return the first problem."""
        # Remove these links last. If we are killed, one of them proves who may remove the rest (scratch.MARK).
        with os.scandir(self._directory) as scan:
            links = {entry.name for entry in scan if entry.is_symlink()}
        problem: OSError | None = None
        moved = -1
        while moved < self._moved:
            moved = self._moved
            latest = _clear(self._directory, self._remove_below, lambda name: name not in links)
            problem = problem or latest
        latest = _clear(self._directory, self._remove_below, lambda name: name in links)
        return problem or latest

    def _remove_below(self, name: str) -> None:
        directory = _open_below(self._directory, name)
        try:
            status = os.fstat(directory)
            if self._owner not in (None, status.st_uid) or status.st_dev != self._device:
                raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
            if _remove_if_empty(self._directory, name):
                return
            _make_writable(directory, status.st_mode)
            problem = _clear(directory, lambda entry: self._move_up(directory, entry))
        finally:
            os.close(directory)
        if problem is not None:
            raise problem
        os.rmdir(name, dir_fd=self._directory)

    def _move_up(self, directory: int, entry: str) -> None:
        name = f".{self._token}-{self._moved}"
        try:
            os.rename(entry, name, src_dir_fd=directory, dst_dir_fd=self._directory)
        except PermissionError:
            # Moving a directory changes its entry "..", so the directory must be writable.
            os.chmod(entry, 0o700, dir_fd=directory)
            os.rename(entry, name, src_dir_fd=directory, dst_dir_fd=self._directory)
        self._moved += 1


def _clear(
    directory: int, remove_directory: Callable[[str], None], is_due: Callable[[str], bool] = lambda _: True
) -> OSError | None:
    """Remove the files in an open directory; call back for each subdirectory. Return the first problem."""
    with os.scandir(directory) as scan:
        entries = [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in scan if is_due(entry.name)]
    problem: OSError | None = None
    for name, is_directory in entries:
        try:
            if is_directory:
                remove_directory(name)
            else:
                os.unlink(name, dir_fd=directory)
        except FileNotFoundError:
            continue
        except OSError as error:
            problem = problem or error
    return problem


def _remove_if_empty(parent: int | None, name: str) -> bool:
    """Raises EBUSY for a mount point. That also reveals a bind mount, whose device number may be that of the tree."""
    try:
        os.rmdir(name, dir_fd=parent)
    except OSError as error:
        if error.errno == errno.EBUSY:
            raise
        return False
    return True


def _open_below(parent: int, name: str) -> int:
    try:
        return os.open(name, _OPEN, dir_fd=parent)
    except PermissionError:
        # Make the directory readable: jobs may leave directories without read permission.
        os.chmod(name, 0o700, dir_fd=parent)
        return os.open(name, _OPEN, dir_fd=parent)
