"""Let the test change the read-only directories of a copy, which jobs may not.

The test and its jobs have the same user id, so permissions cannot tell them apart. A read-only mount could, but it
would also keep a script from running ``chmod u+w``. So a directory is *unlocked* when the test is about to change it,
and locked again before the test's next job.
"""

from __future__ import annotations

import stat
from contextlib import suppress

from pytest_flux.sandbox.copies import is_placeholder
from pytest_flux.sandbox.policy import is_within
from pytest_flux.system.unpatched import os

_unlocked: dict[str, int] = {}
"""The inode number of each unlocked directory."""


def unlock(storage: str, place: str) -> None:
    """Make the directory at the real path ``place`` writable, if it is the copy of a read-only one."""
    if not is_within(place, storage) or is_placeholder(place):
        return
    with suppress(OSError):
        status = os.lstat(place)
        if _is_locked(status) and _is_locked(os.stat(place.removeprefix(storage))):
            os.chmod(place, status.st_mode | stat.S_IWUSR)
            _unlocked[place] = status.st_ino


def keep_permissions(place: str) -> None:
    """Do not lock a directory again, because the test has chosen its permissions."""
    _unlocked.pop(place, None)


def lock_all() -> None:
    """Restore the permissions of all unlocked directories."""
    while _unlocked:
        with suppress(KeyError, OSError):
            place, inode = _unlocked.popitem()
            status = os.lstat(place)
            # A job may have put a link in the place of the directory, or of one of its parents.
            if status.st_ino == inode and os.path.realpath(place) == place:
                os.chmod(place, status.st_mode & ~stat.S_IWUSR)


def _is_locked(status: os.stat_result) -> bool:
    return stat.S_ISDIR(status.st_mode) and not status.st_mode & stat.S_IWUSR
