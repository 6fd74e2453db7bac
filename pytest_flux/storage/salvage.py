"""Copy the `content.sqlite` of an instance that has ended, and repair the copy if necessary.

The original is only read. If SQLite refuses a database, its rows are salvaged one by one into a new database: every
row that can be read, and whose blob matches its hash, is kept. Rows are read by number, because the index of the
hashes may be damaged.
"""

from __future__ import annotations

import errno
import sqlite3
import stat
from contextlib import closing
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.blobref import DIGEST_SIZES, decode_blobref, hasher
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.storage.content_sqlite import (
    SqliteBacking,
    check_schema,
    connect,
    decode_checkpoint,
    decode_object,
    replace_database,
    tables_of,
)
from pytest_flux.storage.database_logs import LOG_SUFFIXES, find_log
from pytest_flux.system.unpatched import fcntl, open, os

if TYPE_CHECKING:
    from collections.abc import Iterator

# Find the parts of a sparse file that contain data.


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


DATABASE = "content.sqlite"

# The bytes that SQLite locks to read or write a database (SHARED_FIRST and SHARED_SIZE in os_unix.c).
_LOCK_START, _LOCK_SIZE = 0x40000002, 510
_PIECE = 1 << 20

SALVAGED_MAX = 256 << 20
"""The largest blob that is salvaged, in bytes: it must fit into memory several times."""

_DAMAGED_MAX = 20000
"""Salvaging stops after this many unreadable places."""

_MIN_ROW = 24
"""The smallest size of a row, in bytes. It limits how many rows a file of a given size can have."""

_BATCH = 256
_LEAP = 64
"""How many rows are tried one by one after an unreadable row, before larger steps are made."""


def copy_state(statedir: str, target: str) -> list[str]:
    """Copy the database in ``statedir`` into the directory ``target``, and repair the copy if necessary.

    Return a line for each repair. Raises FluxError EBUSY if an instance uses the database, EINVAL if nothing can be
    read, and OSError.
    """
    source, copy = f"{statedir}/{DATABASE}", f"{target}/{DATABASE}"
    _require_file(source)
    with open(source, "rb") as file:
        _lock(file.fileno(), source)
        # The file -shm is not copied, because SQLite recreates it.
        for suffix in LOG_SUFFIXES:
            if os.path.exists(log := find_log(source, suffix)):
                _require_file(log)
                _copy(log, copy + suffix)
        # The database comes last, because closing any of its descriptors releases our lock.
        _copy(source, copy)
    return repair_copy(copy, source)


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


def repair_copy(path: str, name: str) -> list[str]:
    """Repair the database ``path``, which is our copy. ``name`` is the name of the original, for messages.

    Return a line for each repair; none if the database is intact. Raises FluxError EINVAL if nothing can be read.
    """
    try:
        SqliteBacking(path, volatile=True).close()
    except FluxError as error:
        return [f"{name}: {error.strerror}", *_salvage(path, name)]
    return []


def _salvage(path: str, name: str) -> list[str]:
    """Replace the database ``path`` by a new one with all its intact rows. Return lines on saved and lost rows.

    Raises FluxError EINVAL if there is no intact row.
    """
    with (
        replace_database(path, f"{path}.salvage", max_checkpoints=1 << 20) as target,
        closing(_Reader(path)) as reader,
    ):
        return reader.save(target, name)


class _Reader:
    """Reads rows by number, because the index of the hashes may be the damaged part."""

    def __init__(self, path: str) -> None:
        self._db = connect(path)
        self._db.text_factory = bytes
        self._limit = os.stat(path).st_size // _MIN_ROW + _LEAP
        self._hashers = {size: hasher(name) for name, size in DIGEST_SIZES.items()}
        self.damaged = 0

    def close(self) -> None:
        """Close the database."""
        self._db.close()

    def save(self, target: SqliteBacking, name: str) -> list[str]:
        """Copy the intact rows to ``target``: see _salvage."""
        try:
            check_schema(lambda statement: self._db.execute(statement).fetchall(), name)
            tables = [table for table in ("checkpt_v2", "checkpt") if table in tables_of(self._db)]
        except sqlite3.Error as error:
            raise FluxError(errno.EINVAL, f"{name}: nothing can be recovered ({error})") from None
        batch: list[tuple[bytes, bytes]] = []
        blobs = checkpoints = 0
        for _, digest, size, data in self._rows("objects", "CAST(hash AS BLOB), size, object"):
            try:
                blob = decode_object(size, data, SALVAGED_MAX)
                if self._hashers[len(digest)](blob) != digest:
                    raise FluxError(errno.EINVAL)
            except (FluxError, KeyError, TypeError):
                self.damaged += 1
                continue
            batch.append((digest, blob))
            blobs += 1
            if len(batch) == _BATCH:
                target.store(batch)
                batch = []
        target.store(batch)
        for text in (text for table in tables for _, text in self._rows(table, "value")):
            value = decode_checkpoint(text)
            try:
                decode_blobref(value["rootref"])
            except (ProtocolError, KeyError, TypeError):
                continue
            target.put_checkpoint(value)
            checkpoints += 1
        if not blobs or not checkpoints:
            raise FluxError(
                errno.EINVAL, f"{name}: nothing can be recovered ({blobs} blobs, {checkpoints} checkpoints)"
            )
        lost = f", {self.damaged} damaged" if self.damaged else ""
        return [f"{name}: recovered {blobs} blobs{lost}, {checkpoints} checkpoints"]

    def _rows(self, table: str, columns: str) -> Iterator[tuple[Any, ...]]:
        last = 0
        while self.damaged < _DAMAGED_MAX:
            try:
                for row in self._select(table, columns, last):
                    # Row numbers must increase, but a damaged B-tree can lead back to rows that have been read.
                    if row[0] <= last:
                        raise sqlite3.DatabaseError
                    last = row[0]
                    yield row
                return
            except sqlite3.Error:
                last = self._past(table, last)
                if not last:
                    return
                self.damaged += 1

    def _select(self, table: str, columns: str, after: int) -> sqlite3.Cursor:
        query = f"SELECT rowid, {columns} FROM {table} NOT INDEXED WHERE rowid > ? ORDER BY rowid"
        return self._db.execute(query, (after,))

    def _past(self, table: str, last: int) -> int:
        """After an unreadable row, find the number after which reading can continue; 0 if no readable row is left."""
        bad, step = last, 1
        while bad < self._limit:
            number = bad + step
            found = self._can_read(table, number)
            if found is None:
                bad = number
                step = step * 2 if bad - last > _LEAP else 1
                continue
            if not found:
                return 0
            # A readable row has been found. Search back for the first one after the damage.
            while number - bad > 1:
                middle = (number + bad) // 2
                if self._can_read(table, middle) is None:
                    bad = middle
                else:
                    number = middle
            return number
        return 0

    def _can_read(self, table: str, after: int) -> bool | None:
        """Whether there is a row with a number above ``after``; None if the next row cannot be read."""
        try:
            return self._select(table, "1", after).fetchone() is not None
        except sqlite3.Error:
            return None
