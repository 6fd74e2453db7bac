"""File locks, where they exist. Lustre without ``flock`` and NFS without its lock daemon have none."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import fcntl, os, time

_INTERVAL = 0.02


def has_locks(directory: str, *, of_records: bool = False) -> bool:
    """Whether files in ``directory`` can be locked with flock(2), or ``of_records`` with fcntl(2), as SQLite does.

    True if no file can be created there: the caller's own attempt will give a better error.
    """
    # Use a file of our own, because closing any descriptor of a file releases the process's record locks on it.
    path = f"{directory}/.flux-lock-{os.urandom(6).hex()}"
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except OSError:
        return True
    try:
        os.unlink(path)
        (fcntl.lockf if of_records else fcntl.flock)(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (FileNotFoundError, BlockingIOError):
        return True
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return True


@contextmanager
def locking_database(path: str, timeout: float = 0.0) -> Iterator[None]:
    """Keep brokers away from an SQLite database, even a damaged one. Raises FluxError EBUSY if it stays in use.

    The lock ends early if this process closes any descriptor of the file. A file that is missing, or that cannot be
    locked at all, counts as unused.
    """
    deadline = time.monotonic() + timeout
    while True:
        try:
            # Open the file anew for each attempt, because its holder may replace it.
            descriptor = _open_locked(path)
            break
        except FluxError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(_INTERVAL)
    try:
        yield
    finally:
        if descriptor is not None:
            os.close(descriptor)


def _open_locked(path: str) -> int | None:
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        # A broker needs an exclusive lock. A shared one excludes that, but tolerates a user's idle connection.
        fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        if error.errno in (errno.EAGAIN, errno.EACCES):
            text = f"{path} is in use by a running instance; stop it, or choose another statedir"
            raise FluxError(errno.EBUSY, text) from None
        return None
    return descriptor
