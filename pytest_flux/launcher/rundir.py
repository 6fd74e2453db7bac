"""The run directory of an instance. It contains the sockets, and is removed with the instance.

Its path must be short, because the path of a UNIX socket has at most 107 bytes, and less on macOS.
"""

from __future__ import annotations

import stat

from pytest_flux.environment.temporary_rundir import (
    MAX_RUNDIR,
    has_room_for_rundir,
    make_temporary_directory,
    temporary_parent,
)
from pytest_flux.launcher.command import CONF_FILE
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.launcher.stderr import report
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.system.directories import make_directory, remove_tree
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable


class Rundir(NamedTuple):
    """An existing directory. ``cleanup`` says whether we must remove it.

    ``path`` is the path as the user wrote it; ``location`` is absolute and without links. ``identity`` is the device
    and inode number, so that another directory at the same path is not removed. The value can be sent to another
    process, which may then remove the directory for us. If it ``had_bin`` before we came, that is the user's.
    """

    path: str
    cleanup: bool
    location: str
    identity: tuple[int, int]
    had_bin: bool = False

    def remove(self) -> None:
        """Remove the directory with its content if ``cleanup`` is set. LaunchError if something cannot be removed."""
        if self.cleanup:
            try:
                remove_tree(self.location, self.identity)
            except OSError as error:
                raise LaunchError(f"cannot remove {self.path}: {error.strerror}") from None

    def claim(self) -> None:
        """Lock the directory for this session until this process ends. LaunchError if another session uses it."""
        from pytest_flux.system.unpatched import fcntl

        descriptor = os.open(self.location, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(descriptor)
            raise LaunchError(f"{self.path}: another instance is running in this directory") from None
        except OSError:
            # The file system does not support locks: continue without one.
            os.close(descriptor)


def prepare_rundir(spec: LaunchSpec) -> Rundir:
    """Create the run directory of a spec, or check an existing one. Raises LaunchError."""
    if spec.rundir is None:
        path = _make_temporary()
        created = True
    else:
        path = spec.rundir
        created = _make_missing(path) if spec.rundir_create else False
    try:
        link, status = os.lstat(path), os.stat(path)
    except OSError as error:
        raise LaunchError(f"{path}: {error.strerror}") from None
    if stat.S_ISLNK(link.st_mode) and link.st_uid not in (0, os.geteuid()):
        # Reject the link: it could lead to another directory of ours, which we would then use and perhaps remove.
        raise LaunchError(f"{path}: symlink owned by another user (uid {link.st_uid})")
    _check(path, status)
    cleanup = created or spec.rundir_cleanup
    return Rundir(
        path, cleanup, os.path.realpath(path), (status.st_dev, status.st_ino), os.path.lexists(f"{path}/bin")
    )


def _make_missing(path: str) -> bool:
    """Create a directory unless its name exists. Return whether it was created."""
    _check_length(path)
    try:
        make_directory(path)
    except FileExistsError:
        return False
    except OSError as error:
        raise LaunchError(f"{path}: {error.strerror}") from None
    return True


def _make_temporary() -> str:
    """Create a directory ``flux-XXXXXX`` (see temporary_parent); in /tmp if $TMPDIR is too long for sockets."""
    environ = dict(os.environ)
    if "PYTEST_FLUX_STARTED_BY" in environ:
        # A fixture may have started us beside a test's instance, whose directory is removed while we still run.
        environ.pop("FLUX_START_URI", None)
    parent = temporary_parent(environ)
    if not has_room_for_rundir(parent, os.environ):
        parent = "/tmp"
    try:
        return make_temporary_directory(parent)
    except OSError as error:
        raise LaunchError(f"mkdtemp {error.filename}: {error.strerror}") from None


def _check(path: str, status: os.stat_result) -> None:
    if not stat.S_ISDIR(status.st_mode):
        raise LaunchError(f"{path}: not a directory")
    if status.st_uid != os.geteuid():
        raise LaunchError(f"{path}: not owned by you")
    if status.st_mode & stat.S_IRWXU != stat.S_IRWXU:
        raise LaunchError(f"{path}: no access")
    _check_length(path)


def _check_length(path: str) -> None:
    length = len(os.fsencode(path))
    if length > MAX_RUNDIR:
        raise LaunchError(
            f"{path}: a path of {length} bytes is too long for a run directory: UNIX sockets limit it to {MAX_RUNDIR}"
        )


def remove_leftovers(directories: Iterable[Rundir]) -> None:
    """Remove the directories whose ``cleanup`` is set. In other directories, remove only the files of brokers.

    Brokers remove their files themselves, unless they are killed. Real brokers always leave the socket of the overlay
    network.
    """
    for directory in directories:
        try:
            directory.remove()
        except LaunchError as error:
            report(str(error))
        if not directory.cleanup:
            _remove_files_of_brokers(directory)


def _remove_files_of_brokers(directory: Rundir) -> None:
    rundir = directory.path
    try:
        for name in os.listdir(rundir):
            path = f"{rundir}/{name}"
            kind, _, rank = name.partition("-")
            is_named_by_us = name == "start" or kind == "tbon" or (kind == "local" and rank[:1].isdecimal())
            if (is_named_by_us and stat.S_ISSOCK(os.lstat(path).st_mode)) or name == CONF_FILE:
                os.unlink(path)
        # Remove the directory bin, which brokers create for a link to the flux command.
        if not directory.had_bin and os.path.islink(f"{rundir}/bin/flux"):
            os.unlink(f"{rundir}/bin/flux")
            os.rmdir(f"{rundir}/bin")
    except OSError:
        # The user may have removed the directory.
        return
