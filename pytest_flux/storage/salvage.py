"""Copy the `content.sqlite` of an instance that has ended, and repair the copy if necessary.

The original is only read. If SQLite refuses a database, its rows are salvaged one by one into a new database: every
row that can be read, and whose blob matches its hash, is kept. Rows are read by number, because the index of the
hashes may be damaged.
"""

from __future__ import annotations

import errno
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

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
from pytest_flux.storage.database_copy import DATABASE, copy_database
from pytest_flux.system.unpatched import os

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

    Return a line for each repair. Raises FluxError EINVAL if nothing can be read, and the errors of
    :func:`copy_database`.
    """
    copy_database(statedir, target)
    return repair_copy(f"{target}/{DATABASE}", f"{statedir}/{DATABASE}")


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
            except FluxError, KeyError, TypeError:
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
            except ProtocolError, KeyError, TypeError:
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
