"""The directories of a broker: rundir and statedir.

The attributes ``rundir`` and ``statedir`` follow the rules of flux-core (flux-broker-attributes(7)). If the
attribute is not set, a new directory is created. If the attribute names a missing directory, that directory is
created. If it names a directory with the sticky bit, such as /tmp, a new directory is created inside. Any other
directory is used and kept.
"""

from __future__ import annotations

import errno
import os
import stat
from contextlib import suppress
from typing import NamedTuple

from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.flux_script import START_FILE, is_flux_script, is_python_command
from pytest_flux.environment import scratch
from pytest_flux.environment.temporary_rundir import MAX_RUNDIR, make_temporary_directory
from pytest_flux.protocol.errors import FluxError
from pytest_flux.reactor.listener import BROKER_EXIT, stays_served
from pytest_flux.system.directories import remove_tree

DATABASE = "content.sqlite"
"""The name of the database in a statedir."""


class Cleanup(NamedTuple):
    """A directory that must be removed when its broker ends.

    Only the process that created this object removes the directory. Forked processes inherit the object, but must not
    remove anything. ``identity`` is the device and inode number, so that another directory at the same path is not
    removed.
    """

    path: str
    identity: tuple[int, int]
    pid: int

    @classmethod
    def of(cls, path: str) -> Cleanup:
        """Make the clean-up object for an existing directory. ``path`` may be relative. Raises FluxError."""
        path = os.path.realpath(path)
        status = _status(path)
        return cls(path, (status.st_dev, status.st_ino), os.getpid())

    def remove(self) -> bool:
        """Remove the directory with its content (see remove_tree). Return False if it is in use, or that fails."""
        if os.getpid() != self.pid:
            return True
        try:
            _check_database_unused(f"{self.path}/{DATABASE}")
            remove_tree(self.path, self.identity)
        except OSError:
            return False
        return True


def _check_database_unused(path: str) -> None:
    if os.path.exists(path):
        from pytest_flux.system.file_locks import locking_database

        # Do not keep the lock for the removal: NFS cannot remove a directory that contains an open file.
        with locking_database(path):
            pass


def check_socket_unused(attributes: Attributes, rank: int) -> None:
    """Raise FluxError if another broker serves this one's socket. Call this before changing any directory."""
    path, rundir = (attributes.get("local-uri") or "").removeprefix("local://"), attributes.get("rundir")
    if not path and rundir and os.path.isdir(rundir) and not _is_sticky(rundir):
        path = f"{rundir}/local-{rank}"
    if path and stays_served(path, BROKER_EXIT):
        name = "local-uri" if "local-uri" in attributes else "rundir"
        text = f"{path}: {os.strerror(errno.EADDRINUSE)}; stop the instance that runs there, or choose another {name}"
        raise FluxError(errno.EADDRINUSE, text)


def _is_sticky(path: str) -> bool:
    return bool(_status(path).st_mode & stat.S_ISVTX)


def create_directory(attributes: Attributes, name: str, base: str) -> Cleanup | None:
    """Create or check the directory of the attribute ``name``, which is ``rundir`` or ``statedir``.

    New directories are created in ``base``. Set the attribute, and also ``NAME-cleanup`` if the user has not set it.
    Return the clean-up, or None if the directory is kept. Raises FluxError, whose text begins with ``name``. After an
    error, no new directory is left.
    """
    try:
        path, created = _find(attributes, name, base)
        absolute = os.path.abspath(path)
        # Use an absolute path, because programs find the rundir through PATH and FLUX_URI even after changing their
        # directory. If that path is too long for a socket, keep the relative one.
        if name == "rundir" and path != absolute and len(os.fsencode(absolute)) <= MAX_RUNDIR:
            path = absolute
            attributes.set(name, path)
        cleanup = Cleanup.of(path)
        try:
            check_directory(path)
            if name == "rundir":
                _check_length(path)
        except FluxError:
            if created:
                cleanup.remove()
            raise
    except FluxError as error:
        raise FluxError(error.errnum, f"{name} {error.text}") from None
    wanted = attributes.setdefault(f"{name}-cleanup", "1" if created else "0")
    return cleanup if wanted not in {None, "0"} else None


def _find(attributes: Attributes, name: str, base: str) -> tuple[str, bool]:
    """The path of the directory, and whether it was created now."""
    path = attributes.get(name, base)
    if path is None:
        raise FluxError(errno.EINVAL, "attribute has no value")
    if name in attributes:
        if not os.path.exists(path):
            return path, _make_missing(path)
        if not _is_sticky(path):
            return path, False
    path = _make_temporary(path)
    attributes.set(name, path)
    return path, True


def _make_temporary(base: str) -> str:
    try:
        return make_temporary_directory(base)
    except OSError as error:
        number = error.errno or errno.EIO
        raise FluxError(number, f"cannot create directory in {base}: {os.strerror(number)}") from None


def _make_missing(path: str) -> bool:
    try:
        os.mkdir(path, 0o700)
    except FileExistsError:  # another broker has just created the path, or the path is a dangling link
        return False
    except OSError as error:
        number = error.errno or errno.EIO
        raise FluxError(number, f"error creating {path}: {os.strerror(number)}") from None
    return True


def _status(path: str) -> os.stat_result:
    try:
        return os.stat(path)
    except OSError as error:
        number = error.errno or errno.EIO
        raise FluxError(number, f"cannot stat {path}: {os.strerror(number)}") from None


def check_directory(path: str) -> None:
    """Check that the directory belongs to us and can be used. The FluxError gives the reason."""
    status = _status(path)
    if status.st_uid != os.getuid():
        reason = os.strerror(errno.EPERM)
        raise FluxError(errno.EPERM, f"{path} is not owned by instance owner: {reason}")
    if not stat.S_ISDIR(status.st_mode):
        raise FluxError(errno.ENOTDIR, f"{path}: {os.strerror(errno.ENOTDIR)}")
    if status.st_mode & stat.S_IRWXU != stat.S_IRWXU:
        raise FluxError(errno.EPERM, f"{path} does not have owner=rwx permissions")


def remove_command(directory: str, *, with_directory: bool) -> None:
    """Remove the `flux` that a broker has put into ``directory``. Files that tests and jobs have added stay."""
    command = f"{directory}/flux"
    with suppress(OSError):
        if os.path.islink(command) or (os.path.isfile(command) and is_flux_script(command)):
            os.unlink(command)
    with suppress(OSError):
        for name in os.listdir(directory):
            if name == scratch.BINDINGS_LINKS and not os.path.islink(f"{directory}/{name}"):
                Cleanup.of(f"{directory}/{name}").remove()
            elif name == START_FILE or is_python_command(f"{directory}/{name}"):
                os.unlink(f"{directory}/{name}")
            elif name.startswith(".flux-") and name.split("-")[1].isdecimal():
                # A broker was killed while it was writing the command.
                os.unlink(f"{directory}/{name}")
        if with_directory:
            os.rmdir(directory)


def _check_length(path: str) -> None:
    length = len(os.fsencode(path))
    if length > MAX_RUNDIR:
        text = f"length of {length} bytes exceeds max {MAX_RUNDIR} to allow for AF_UNIX socket creation."
        raise FluxError(errno.ENAMETOOLONG, text)
