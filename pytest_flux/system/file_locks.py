"""Find out whether a file system has locks. Lustre without ``flock`` and NFS without its lock daemon have none."""

from __future__ import annotations

from pytest_flux.system.unpatched import fcntl, os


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
