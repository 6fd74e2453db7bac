"""Replace a file atomically, and keep its permissions: dumps contain the environments of jobs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO

from pytest_flux.system.unpatched import open, os


@contextmanager
def replacing(path: str, new_mode: int = 0o666) -> Iterator[IO[bytes]]:
    """Yield a new file, which replaces ``path`` if the block succeeds. Raises OSError.

    If ``path`` does not exist, the file gets ``new_mode``, less the umask.

    A link is followed. A pipe or a device, such as /dev/null, is written to directly. So is one of our
    descriptors, such as /dev/stdout, which may have been redirected to a log.
    """
    # A pipe is opened again, because our descriptor of it may be non-blocking.
    if (descriptor := named_descriptor(path)) is not None and os.path.isfile(path):
        with open(descriptor, "wb", closefd=False) as file:
            yield file
        return
    if os.path.exists(path) and not os.path.isfile(path):
        with open(path, "wb") as file:
            yield file
        return
    path = os.path.realpath(path)
    temporary = os.path.join(os.path.dirname(path), f".flux-{os.urandom(8).hex()}")
    try:
        with create_like(temporary, path, new_mode) as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary)
        raise


def named_descriptor(path: str) -> int | None:
    """The descriptor for a path such as /dev/stdout; None for other paths."""
    directory, name = os.path.split(path)
    if directory in ("/dev/fd", "/proc/self/fd") and name.isdecimal():
        return int(name)
    return {"/dev/stdout": 1, "/dev/stderr": 2}.get(path)


def create_like(path: str, model: str, new_mode: int = 0o666) -> IO[bytes]:
    """Create a file for writing, with the permissions of an existing ``model``, else ``new_mode``. Raises OSError."""
    # Start private: whoever opens the file before its mode is set could read it later.
    mode = 0o600 if os.path.exists(model) else new_mode
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    copy_permissions(model, descriptor)
    return open(descriptor, "wb")


def copy_permissions(model: str, target: str | int) -> None:
    """Give ``target`` the mode, group and owner of ``model``, as far as we and the file system can."""
    try:
        status = os.stat(model)
    except OSError:
        return
    with suppress(OSError):
        os.chown(target, -1, status.st_gid)
    with suppress(OSError):
        os.chmod(target, status.st_mode & 0o777)
    with suppress(OSError):
        os.chown(target, status.st_uid, -1)
