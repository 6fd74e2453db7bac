"""The run directory of an instance. It contains the sockets, and is removed with the instance.

Its path must be short, because the path of a UNIX socket has at most 107 bytes, and less on macOS. If the user's
path is too long, the instance reaches the directory through a symbolic link in a private temporary directory.
Brokers, URIs and the marks of processes then know only the path of the link.

The link changes with each start. These paths are not shortened: that of ``-Srundir``, ``--flux-rundir`` with
``personality="system"`` (at most 80 bytes), and TMPDIR for the batch jobs of flux-core (at most 84 bytes). flux-core
treats some directories as patterns, so the user's path should contain neither ``[`` nor a backslash.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pytest_flux.environment.temporary_rundir import (
    MAX_RUNDIR,
    make_temporary_directory,
    record_nested,
    temporary_parent,
)
from pytest_flux.launcher.directories import leftovers
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.system.directories import make_directory, remove_tree
from pytest_flux.system.stderr import report
from pytest_flux.system.unpatched import fcntl, os

LINK = "flux-long-rundir"
"""The name of the link. The prefix lets nested instances move up into its directory (see temporary_parent)."""

# Seconds that an exiting launcher gets to close its socket.
_LAUNCHER_EXIT = 0.5


class Rundir(NamedTuple):
    """An existing directory. ``cleanup`` says whether we must remove it.

    ``path`` is the path as the user wrote it; ``location`` is absolute and without links. ``identity`` is the device
    and inode number, so that another directory at the same path is not removed. The value can be sent to another
    process, which may then remove the directory for us. A directory that the user has chosen has a ``token``,
    which identifies the files of this session in it (see ``leftovers.py``).

    If ``path`` is our link instead, ``link_parent`` is the location and identity of the directory that contains it.
    ``is_new`` says that we have created the user's directory. It is removed only if the user has left nothing in it.
    """

    path: str
    cleanup: bool
    location: str
    identity: tuple[int, int]
    token: str = ""
    link_parent: tuple[str, tuple[int, int]] | None = None
    is_new: bool = False

    @classmethod
    def to_remove(cls, path: str) -> Rundir:
        """A directory that we have just created, and must remove."""
        status = os.stat(path)
        return cls(path, True, os.path.realpath(path), (status.st_dev, status.st_ino))

    def trees(self) -> list[tuple[str, tuple[int, int]]]:
        """The location and identity of each directory that we must remove."""
        trees = [self.link_parent] if self.link_parent else []
        return [*trees, (self.location, self.identity)] if self.cleanup else trees

    def nested(self) -> list[Rundir]:
        """The run directories of nested instances that are recorded for removal with this session."""
        found = leftovers.nested_directories(self.location, self.token) if self.token else []
        return [Rundir(path, True, path, identity) for path, identity in found]

    def remove(self) -> None:
        """Remove the session's files and directories. LaunchError if something cannot be removed."""
        try:
            if self.token:
                leftovers.remove_scratch(self.location, self.token)
        except OSError as error:
            raise LaunchError(f"cannot remove {error.filename}: {error.strerror}") from None
        finally:
            self._remove_trees()
        if self.is_new:
            self._remove_if_empty()

    def _remove_if_empty(self) -> None:
        try:
            status = os.lstat(self.location)
            if (status.st_dev, status.st_ino) == self.identity:
                os.rmdir(self.location)
        except OSError:
            # It has files of the user, or another process of the session has removed it.
            return

    def _remove_trees(self) -> None:
        for location, identity in self.trees():
            try:
                remove_tree(location, identity)
            except OSError as error:
                raise LaunchError(f"cannot remove {location}: {error.strerror}") from None

    def claim(self, sockets: Iterable[str] = ()) -> None:
        """Lock the directory for this session until this process ends, and create the scratch directory.

        Raises OSError, and LaunchError if another session uses the directory, or serves one of the ``sockets`` in it.
        """
        if not self._lock(sockets):
            raise LaunchError(f"{self.path}: another instance is running in this directory")
        if self.token:
            leftovers.make_scratch(self.location, self.token)

    def _lock(self, sockets: Iterable[str] = ()) -> bool:
        descriptor = os.open(self.location, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        is_locked = False
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_locked = True
        except BlockingIOError:
            os.close(descriptor)
            return False
        except OSError:
            # The file system does not support locks.
            pass
        is_used = self._has_server(descriptor, sockets)
        if is_used or not is_locked:
            os.close(descriptor)
        return not is_used

    def is_served(self) -> bool:
        """Whether an instance answers in the directory. Unlike :meth:`claim`, this changes nothing."""
        descriptor = os.open(self.location, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            return self._has_server(descriptor, ["local-0"])
        finally:
            os.close(descriptor)

    def _has_server(self, descriptor: int, sockets: Iterable[str]) -> bool:
        """Look for an instance that holds no lock: one in a temporary directory, a single broker or `flux start`."""
        from pytest_flux.reactor.listener import BROKER_EXIT, stays_served

        directory = self.path if len(os.fsencode(self.path)) <= MAX_RUNDIR else f"/proc/self/fd/{descriptor}"
        if stays_served(f"{directory}/start", _LAUNCHER_EXIT):
            return True
        # The brokers of a killed session may still listen. Their sockets go with its scratch directory.
        has_killed_session = leftovers.is_superseded(self.location, self.token)
        return not has_killed_session and any(stays_served(f"{directory}/{name}", BROKER_EXIT) for name in sockets)


def required_sockets(spec: LaunchSpec, kind: str) -> Iterator[str]:
    """Yield the sockets that must be free for brokers of this kind to start. Real brokers replace any socket."""
    if kind == "embedded" and not spec.has_custom_socket:
        for rank in range((spec.size or 0) if spec.start_mode == "all" else 1):
            yield f"local-{rank}"


def prepare_rundir(spec: LaunchSpec) -> Rundir:
    """Create the run directory of a spec, or check an existing one. Raises LaunchError."""
    if spec.rundir is None:
        path = _make_temporary(is_in_tmpdir=spec.has_own_tmpdir)
        is_new = False
    else:
        path = spec.rundir
        is_new = spec.rundir_create and _make_missing(path)
    try:
        link, status = os.lstat(path), os.stat(path)
    except OSError as error:
        raise LaunchError(f"{path}: {error.strerror}") from None
    if stat.S_ISLNK(link.st_mode) and link.st_uid not in (0, os.geteuid()):
        # Reject the link: it could lead to another directory of ours, which we would then use and perhaps remove.
        raise LaunchError(f"{path}: symlink owned by another user (uid {link.st_uid})")
    _check(path, status)
    if spec.rundir_cleanup and not spec.rundir_is_ours:
        from pytest_flux.launcher.directories.named_directories import check_removable

        check_removable(path, "--test-rundir-cleanup", spec.recovery_target)
    cleanup = spec.rundir is None or spec.rundir_cleanup
    token = "" if spec.rundir is None or spec.rundir_is_ours else os.urandom(8).hex()
    return Rundir(path, cleanup, os.path.realpath(path), (status.st_dev, status.st_ino), token, is_new=is_new)


def with_short_path(rundir: Rundir) -> Rundir:
    """Make the path absolute, and replace it by a new link if it is too long for sockets.

    Raises LaunchError or OSError, after cleaning up.
    """
    target = _absolute(rundir.path)
    if len(os.fsencode(target)) <= MAX_RUNDIR:
        return rundir._replace(path=target)
    try:
        parent = _make_temporary(spare=len(f"/{LINK}"))
        status = os.stat(parent)
        link_parent = (os.path.realpath(parent), (status.st_dev, status.st_ino))
        rundir = rundir._replace(path=f"{parent}/{LINK}", link_parent=link_parent)
        os.symlink(target, rundir.path)
    except LaunchError, OSError:
        rundir.remove()
        raise
    return rundir


def _absolute(path: str) -> str:
    """Make a path absolute. Follow only the links before a ``..``, which leads to the parent of their target."""
    if os.path.isabs(path):
        return path
    names = path.split("/")
    if ".." in names:
        end = len(names) - names[::-1].index("..")
        return os.path.normpath(os.path.join(os.path.realpath("/".join(names[:end])), *names[end:]))
    return os.path.abspath(path)


def link_target(path: str) -> str | None:
    """The user's path, if that of a run directory is an existing link from :func:`with_short_path`."""
    try:
        return os.readlink(path) if os.path.basename(path) == LINK else None
    except OSError:
        return None


def _make_missing(path: str) -> bool:
    """Create a directory unless its name exists. Return whether it was created."""
    try:
        make_directory(path)
    except FileExistsError:
        return False
    except OSError as error:
        raise LaunchError(f"{path}: {error.strerror}") from None
    return True


def enter_own_tmpdir() -> Rundir:
    """Create a directory in TMPDIR, and make it the TMPDIR of this process. Raises LaunchError."""
    path = _make_in(os.path.abspath(os.environ.get("TMPDIR") or "/tmp"), "flux-start-")
    os.environ["TMPDIR"] = path
    return Rundir.to_remove(path)


def _make_temporary(spare: int = 0, *, is_in_tmpdir: bool = False) -> str:
    """Create a directory ``flux-XXXXXX`` (see temporary_parent). ``is_in_tmpdir`` ignores an enclosing instance."""
    environ = dict(os.environ)
    if is_in_tmpdir:
        environ.pop("FLUX_JOB_TMPDIR", None)
        environ.pop("FLUX_START_URI", None)
    if "PYTEST_FLUX_STARTED_BY" in environ:
        # A fixture may have started us beside a test's instance, whose directory is removed while we still run.
        environ.pop("FLUX_START_URI", None)
    path = _make_in(temporary_parent(environ, spare))
    record_nested(path, environ)
    return path


def _make_in(parent: str, prefix: str = "") -> str:
    try:
        return make_temporary_directory(parent, prefix)
    except OSError as error:
        raise LaunchError(f"mkdtemp {error.filename}: {error.strerror}") from None


def _check(path: str, status: os.stat_result) -> None:
    if not stat.S_ISDIR(status.st_mode):
        raise LaunchError(f"{path}: not a directory")
    if status.st_uid != os.geteuid():
        raise LaunchError(f"{path}: not owned by you")
    if status.st_mode & stat.S_IRWXU != stat.S_IRWXU:
        raise LaunchError(f"{path}: no access")


def remove_leftovers(directories: Iterable[Rundir]) -> None:
    """Remove the directories whose ``cleanup`` is set. In other directories, remove only the instance's files."""
    for directory in directories:
        try:
            directory.remove()
            if not directory.cleanup and not directory.token and not directory.is_new:
                # The directory was made to be kept.
                leftovers.remove_files_of_brokers(directory.location)
        except LaunchError as error:
            report(str(error))
        except OSError as error:
            report(f"cannot remove {error.filename}: {error.strerror}")
