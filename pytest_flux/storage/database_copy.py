"""Copy the `content.sqlite` of an instance that has ended. The original is only read, and SQLite is not needed."""

from __future__ import annotations

import errno
import stat
from collections.abc import Iterable, Iterator

from pytest_flux.protocol.errors import FluxError
from pytest_flux.storage.database_logs import LOG_SUFFIXES, find_log
from pytest_flux.system.unpatched import fcntl, open, os

DATABASE = "content.sqlite"

IN_PLACE_ADVICE = ", or let flux-start change the original with --recovery-in-place"
"""A recovery appends this to the text of ENOSPC."""

# The bytes that SQLite locks to read or write a database (SHARED_FIRST and SHARED_SIZE in os_unix.c).
_LOCK_START, _LOCK_SIZE = 0x40000002, 510
_PIECE = 1 << 20
_NO_ROOM_ADVICE = "set TMPDIR to a directory with more space"


def copy_database(statedir: str, target: str) -> None:
    """Copy the database in ``statedir``, with its logs, into the directory ``target``.

    Raises FluxError EBUSY if an instance uses the database, ENOSPC if the copy does not fit, and OSError.
    """
    source, copy = f"{statedir}/{DATABASE}", f"{target}/{DATABASE}"
    # The file -shm is not copied, because SQLite recreates it.
    logs = {find_log(source, suffix): copy + suffix for suffix in LOG_SUFFIXES}
    _require_file(source)
    with open(source, "rb") as file:
        _lock(file.fileno(), source)
        logs = {log: path for log, path in logs.items() if os.path.exists(log)}
        for log in logs:
            _require_file(log)
        _require_room(statedir, target, _data_size(file.fileno()) + _size_of_logs(logs))
        try:
            for log, path in logs.items():
                _copy(log, path)
            # The database comes last, because closing any of its descriptors releases our lock.
            _copy(source, copy)
        except OSError as error:
            # The free space says nothing about quotas, or about what other processes write meanwhile.
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            text = f"cannot copy {statedir} to {target}: {error.strerror}; {_NO_ROOM_ADVICE}"
            raise FluxError(errno.ENOSPC, text) from None


def _data_size(descriptor: int) -> int:
    return sum(end - start for start, end in data_extents(descriptor, os.fstat(descriptor).st_size))


def _size_of_logs(paths: Iterable[str]) -> int:
    size = 0
    for path in paths:
        with open(path, "rb") as file:
            size += _data_size(file.fileno())
    return size


def _require_room(statedir: str, target: str, size: int) -> None:
    """Fail before the copy fills a file system that other programs use too."""
    status = os.statvfs(target)
    free = status.f_bavail * status.f_frsize
    # Some file systems, such as ramfs, report no size at all.
    if status.f_blocks and size > free:
        raise FluxError(
            errno.ENOSPC,
            f"a copy of {statedir} needs {size / 2**20:.1f} MiB, but only {free / 2**20:.1f} MiB are free in "
            f"{target}; {_NO_ROOM_ADVICE}",
        )


def _require_file(path: str) -> None:
    """Refuse pipes, which would block us, and devices, which never end."""
    mode = os.stat(path).st_mode
    if stat.S_ISDIR(mode):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
    if not stat.S_ISREG(mode):
        raise FluxError(errno.EINVAL, f"{path} is not a file")


def _lock(descriptor: int, path: str) -> None:
    """Prevent SQLite from writing until this process closes any descriptor of the file."""
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, _LOCK_SIZE, _LOCK_START)
    except OSError as error:
        # Any other error means that the file system has no locks. Then go on, although the statedir may be in use.
        if error.errno in (errno.EAGAIN, errno.EACCES):
            raise FluxError(errno.EBUSY, f"{path} is in use by a running instance") from None


def _copy(source: str, target: str) -> None:
    """Copy a sparse file with its holes. If the holes were filled with zeros, the copy might not fit on the disk."""
    with open(source, "rb") as original, open(target, "wb") as copy:
        os.fchmod(copy.fileno(), 0o600)
        size = os.fstat(original.fileno()).st_size
        for offset, piece in data_chunks(original.fileno(), size, _PIECE):
            # Do not write pages of zeros: they stay holes.
            if piece.strip(b"\0"):
                copy.seek(offset)
                copy.write(piece)
        copy.truncate(size)


def data_extents(descriptor: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each part with data, as far as the file system knows them."""
    end = 0
    while end < size:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
            end = os.lseek(descriptor, start, os.SEEK_HOLE)
        except (OSError, AttributeError) as error:
            if getattr(error, "errno", None) != errno.ENXIO:
                yield end, size
            return
        yield start, end


def data_chunks(descriptor: int, size: int, chunk_size: int) -> Iterator[tuple[int, bytes]]:
    """Yield offset and bytes of each piece of data. Pieces have at most ``chunk_size`` bytes; 0 means no limit."""
    for start, end in data_extents(descriptor, size):
        for offset in range(start, end, chunk_size or end - start):
            yield offset, os.pread(descriptor, min(chunk_size or end, end - offset), offset)
