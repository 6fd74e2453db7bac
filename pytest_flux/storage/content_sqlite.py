"""Flux's `content.sqlite`: blobs and checkpoints on disk, in the schema of flux-core's content-sqlite module.

Two packages use this module: the embedded broker for its content store, and postmortem to read that store without a
broker.

Older releases keep their only checkpoint in the table ``checkpt``, and start empty without it. Later releases
move it to ``checkpt_v2`` and drop the old table. We keep both up to date, so that a database stays readable by the
release that wrote it. That release may have run since we did, so the old table has the last word.
"""

from __future__ import annotations

import errno
import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any

from pytest_flux.protocol.blobref import DIGEST_SIZES, DamagedBlob, decode_blobref, encode_blobref, hasher
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.json_value import compact_ascii
from pytest_flux.system.file_locks import has_locks, locking_database
from pytest_flux.system.replacing import copy_permissions
from pytest_flux.system.unpatched import os

# Decode the rows of a `content.sqlite`, in the schema of flux-core's content-sqlite module. The rows may be damaged.

BLOB_MAX = (1 << 31) - 1
"""The largest blob, in bytes."""

NOT_COMPRESSED = -1
"""The size column of a blob that is stored uncompressed."""


def decode_object(size: object, data: object, limit: int = BLOB_MAX) -> bytes:
    """The blob in a row. Raises FluxError: EINVAL if the row is malformed, EFBIG if the blob exceeds ``limit``."""
    if isinstance(size, int) and size > limit:
        raise FluxError(errno.EFBIG, f"a blob of {size} bytes")
    if not isinstance(size, int) or not isinstance(data, (bytes, type(None))):
        raise FluxError(errno.EINVAL, "its row has values of the wrong type")
    if size == NOT_COMPRESSED:
        return data or b""
    from pytest_flux.storage.lz4 import decompress_block

    try:
        return decompress_block(data or b"", size)
    except ProtocolError as error:
        raise FluxError(errno.EINVAL, str(error)) from None
    except MemoryError:
        raise FluxError(errno.EFBIG, f"not enough memory for a blob of {size} bytes") from None


def decode_checkpoint(text: str | bytes | None) -> Any:  # noqa: ANN401 - JSON
    """The JSON value in a row; None if it is damaged. Early versions of flux-core stored only the root's blobref."""
    try:
        return json.loads(text or "")
    except ValueError, TypeError, RecursionError:
        pass
    try:
        ref = text.decode() if isinstance(text, bytes) else text
        decode_blobref(ref)
    except ProtocolError, UnicodeDecodeError, TypeError:
        return None
    return {"version": 0, "rootref": ref, "sequence": 0, "timestamp": 0.0}


_COLUMNS = {
    "objects": {"hash", "size", "object", "epoch"},
    "checkpt_v2": {"id", "value"},
    "checkpt": {"key", "value"},
}
"""The tables that we read, and their columns."""


def check_schema(query: Callable[[str], list[Any]], name: str) -> None:
    """Raise FluxError EINVAL if the database has more than plain tables.

    A database may come from an untrusted source, and its views, triggers, indices and generated columns could compute
    without end when we use the tables.
    """
    for kind, part, table, statement in query("SELECT type, name, tbl_name, sql FROM sqlite_master"):
        kind, part, table, text = (_text(value) for value in (kind, part, table, statement or ""))
        if kind == "table":
            is_plain = table not in _COLUMNS or (_begins(text) and _is_plain(query, table))
        else:
            # Accept only the indices that SQLite makes by itself. They have no SQL text.
            is_plain = kind == "index" and not text
        if not is_plain:
            raise FluxError(errno.EINVAL, f"{name}: {kind} {part!r:.80} is not part of Flux's schema")


def _begins(text: str) -> bool:
    return text.upper().startswith("CREATE TABLE")


def _is_plain(query: Callable[[str], list[Any]], table: str) -> bool:
    return all(
        _text(column) in _COLUMNS[table] and not hidden and _text(default or "0") == "0"
        for _, column, _, _, default, _, hidden in query(f"PRAGMA table_xinfo({table})")
    )


def _text(value: object) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)


MAX_CHECKPOINTS = 5
"""How many checkpoints the database keeps."""

_CHECKPOINTS_READ = 1000
_COMPRESSED_FROM = 256
# Size of the page cache in KiB. Hashes are spread over the whole index, so with a small cache each new blob would
# cost a page read.
_CACHE = 8192
_HASH_NAMES = {size: name for name, size in DIGEST_SIZES.items()}
_HASHES = {size: hasher(name) for size, name in _HASH_NAMES.items()}
# Seconds to wait for a lock, because a broker that is closing the statedir will release its lock soon.
_LOCK_TIMEOUT = 2.0

# Cast hashes to text, because flux-core stores them as text, although they are bytes (sqlite3_bind_text). Without the
# cast, SQLite would not find a hash, because a blob never equals a text.
_STORE = (
    "INSERT INTO objects (hash, size, object, epoch) VALUES (CAST(? AS TEXT), ?, ?, ?) "
    "ON CONFLICT (hash) DO UPDATE SET epoch = excluded.epoch"
)
_LOAD = "SELECT object, size FROM objects WHERE hash = CAST(? AS TEXT)"
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS objects (hash BLOB PRIMARY KEY, size INT, object BLOB, epoch INT DEFAULT 0)",
    "CREATE TABLE IF NOT EXISTS checkpt_v2 (id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, value TEXT)",
)
_PRUNE = "DELETE FROM checkpt_v2 WHERE id NOT IN (SELECT id FROM checkpt_v2 ORDER BY id DESC LIMIT ?)"
_CREATE_OLD = "CREATE TABLE IF NOT EXISTS checkpt (key TEXT UNIQUE, value TEXT)"
_NEWEST = "SELECT value FROM checkpt_v2 ORDER BY id DESC LIMIT 1"
_NEWEST_OLD = "SELECT value FROM checkpt WHERE key = 'kvs-primary' LIMIT 1"
_MARK = "UPDATE objects SET epoch = MAX(epoch, ?) WHERE hash = CAST(? AS TEXT)"


class SqliteBacking:
    """An open `content.sqlite`. Every method raises FluxError with the errno that flux-core has for SQLite's error.

    Set ``volatile`` for a statedir that is removed with the broker: then the data need not survive a crash. flux-core
    uses no journal in that case. We keep a journal in memory, because without one a full disk would corrupt the
    database. Blobs larger than ``blob_max`` bytes are not read, because a hundred bytes of LZ4 can expand to 25,000.

    ``loaded`` and ``stored`` are the numbers of blobs read and written. While ``is_full`` is set, writing fails as
    on a full disk.

    If ``tentative``, new blobs and the upgrade of an old schema are discarded at ``close``, unless ``confirm`` has
    been called. Writing a checkpoint and collecting garbage confirm them.
    """

    def __init__(
        self,
        path: str,
        *,
        volatile: bool,
        max_checkpoints: int = MAX_CHECKPOINTS,
        blob_max: int = BLOB_MAX,
        options: Mapping[str, str] | None = None,
        tentative: bool = False,
        compress: bool = True,
    ) -> None:
        self.path = path
        self.blob_max = blob_max
        self.journal_mode, self.synchronous = ("MEMORY", "OFF") if volatile else ("WAL", "NORMAL")
        options = options or {}
        self.journal_mode = options.get("journal_mode", self.journal_mode)
        self.synchronous = options.get("synchronous", self.synchronous)
        self._compresses = compress
        self.loaded = self.stored = 0
        self.is_full = False
        self.is_tentative = tentative
        if tentative and self.journal_mode == "OFF":
            # SQLite cannot roll back without a journal.
            self.journal_mode = "MEMORY"
        self._max_checkpoints = int(options.get("max-checkpoints", max_checkpoints))
        try:
            self._db = connect(path)
        except sqlite3.Error as error:
            raise _translated(error) from None
        try:
            self._prepare()
            found = self._query("SELECT MAX(id) FROM checkpt_v2")
        except FluxError:
            self._db.close()
            raise
        self.epoch: int = found[0][0] or 0
        self._renewable = 0

    def _prepare(self) -> None:
        self._query("PRAGMA locking_mode=EXCLUSIVE")
        self._query(f"PRAGMA journal_mode={self.journal_mode}")
        self._query(f"PRAGMA synchronous={self.synchronous}")
        self._query(f"PRAGMA cache_size=-{_CACHE}")
        check_schema(self._query, self.path)
        if [tuple(row) for row in self._query("PRAGMA quick_check(1)")] != [("ok",)]:
            raise FluxError(errno.EINVAL, f"{self.path} is damaged")
        if self.is_tentative:
            self._query("BEGIN")
        for statement in _SCHEMA:
            self._query(statement)
        if "epoch" not in [row[1] for row in self._query("PRAGMA table_info(objects)")]:
            self._query("ALTER TABLE objects ADD COLUMN epoch INT DEFAULT 0")
        self._has_old_table = "checkpt" in tables_of(self._db)
        if self._has_old_table and (old := self._query(_NEWEST_OLD)) and old != self._query(_NEWEST):
            self._query("INSERT INTO checkpt_v2 (value) VALUES (?)", old[0])

    def add_old_table(self) -> None:
        """From now on, also write checkpoints where a release without ``changes.NEW_CHECKPOINTS`` looks for them."""
        self._query(_CREATE_OLD)
        self._has_old_table = True

    def _query(self, statement: str, values: tuple[Any, ...] = ()) -> list[Any]:
        try:
            return self._db.execute(statement, values).fetchall()
        except sqlite3.Error as error:
            raise _translated(error) from None

    def confirm(self) -> None:
        """Make the tentative writes permanent, and all later ones."""
        if self.is_tentative:
            self._check_tentative()
            self._query("COMMIT")
            self.is_tentative = False

    def _check_tentative(self) -> None:
        """Reject writes once SQLite has rolled the tentative ones back: a checkpoint would refer to lost blobs."""
        if not self._db.in_transaction:
            raise FluxError(
                errno.EIO, f"{self.path} is unchanged, because a write failed: check the disk, and restart"
            )

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    def load(self, digest: bytes) -> bytes:
        """Read a blob. Raises DamagedBlob, or FluxError ENOENT if the blob is missing."""
        rows = self._query(_LOAD, (digest,))
        if not rows:
            raise FluxError(errno.ENOENT)
        self.loaded += 1
        data, size = rows[0]
        try:
            blob = decode_object(size, data, self.blob_max)
        except FluxError as error:
            if error.errnum != errno.EINVAL:
                raise
            raise _damaged(errno.EINVAL, digest, error.strerror) from None
        if _HASHES[len(digest)](blob) != digest:
            raise _damaged(errno.ENOENT, digest, "its content does not match its hash")
        return blob

    def store(self, blobs: Iterable[tuple[bytes, bytes]]) -> None:
        """Store all given blobs, or none after an error. Each blob is a pair of digest and bytes."""
        rows = [self._row(digest, blob) for digest, blob in blobs]
        with self._transaction():
            try:
                self._db.executemany(_STORE, rows)
            except sqlite3.Error as error:
                raise _translated(error) from None
        self.stored += len(rows)

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run a ``with`` block as a transaction: commit at its end, or roll back after an error.

        Skip the rollback if SQLite has already rolled back by itself, as it may do on a full disk.
        """
        if self.is_full:
            raise FluxError(errno.ENOSPC)
        if self.is_tentative:
            self._check_tentative()
            yield
            return
        self._query("BEGIN")
        try:
            yield
            self._query("COMMIT")
        except BaseException:
            if self._db.in_transaction:
                self._db.rollback()
            raise

    def _row(self, digest: bytes, blob: bytes) -> tuple[bytes, int, bytes, int]:
        if len(blob) < _COMPRESSED_FROM or not self._compresses:
            return digest, NOT_COMPRESSED, blob, self.epoch
        from pytest_flux.storage.lz4 import compress_block

        return digest, len(blob), compress_block(blob), self.epoch

    def validate(self, digest: bytes) -> None:
        """Raise ENOENT unless the blob exists and is intact."""
        try:
            self.load(digest)
        except FluxError as error:
            raise FluxError(errno.ENOENT if error.errnum == errno.EINVAL else error.errnum) from None

    def checkpoints(self) -> list[Any]:
        """All checkpoints, newest first, as the JSON values that were put; None for a row that is not JSON."""
        rows = self._query("SELECT value FROM checkpt_v2 ORDER BY id DESC LIMIT ?", (_CHECKPOINTS_READ,))
        return [decode_checkpoint(text) for (text,) in rows]

    def put_checkpoint(self, value: object) -> None:
        """Add a checkpoint and drop the oldest. Afterwards, everything stored so far is safe on disk."""
        self.confirm()
        durable = self.synchronous != "OFF"
        if durable:
            self._query("PRAGMA synchronous=FULL")
        try:
            self._insert_checkpoint(compact_ascii(value))
        finally:
            if durable:
                self._query(f"PRAGMA synchronous={self.synchronous}")

    def renew_checkpoint(self, value: object) -> None:
        """Add a checkpoint that survives the end of this process, but perhaps not a crash of the machine.

        If the newest checkpoint also comes from this method, replace it. The database keeps only a few checkpoints,
        and frequent calls would soon displace all others.
        """
        self.confirm()
        text = compact_ascii(value)
        if self._renewable == self.epoch > 0:
            with self._transaction():
                self._query("UPDATE checkpt_v2 SET value = ? WHERE id = ?", (text, self.epoch))
                self._update_old_table(text)
            return
        self._insert_checkpoint(text)
        self._renewable = self.epoch

    def _insert_checkpoint(self, text: str) -> None:
        with self._transaction():
            self._query("INSERT INTO checkpt_v2 (value) VALUES (?)", (text,))
            self._query(_PRUNE, (self._max_checkpoints,))
            self._update_old_table(text)
        self.epoch = self._query("SELECT MAX(id) FROM checkpt_v2")[0][0]

    def _update_old_table(self, text: str) -> None:
        if self._has_old_table:
            self._query("REPLACE INTO checkpt (key, value) VALUES ('kvs-primary', ?)", (text,))

    def mark(self, epoch: int, digests: list[bytes]) -> int:
        """Set the epoch of blobs that are still needed. Return the number of these blobs."""
        before = self._db.total_changes
        with self._transaction():
            for digest in digests:
                self._query(_MARK, (epoch, digest))
        return self._db.total_changes - before

    def sweep(self, epoch: int, first: int, last: int, limit: int) -> tuple[int, int]:
        """Delete up to ``limit`` blobs with an epoch below ``epoch``, in the rows after ``first`` up to ``last``.

        Return how many blobs were deleted, and the last row that was checked.
        """
        self.confirm()
        query = "SELECT rowid FROM objects WHERE epoch < ? AND rowid > ? AND rowid <= ? ORDER BY rowid LIMIT ?"
        rows = self._query(query, (epoch, first, last, limit))
        with self._transaction():
            for row in rows:
                self._query("DELETE FROM objects WHERE rowid = ?", tuple(row))
        return len(rows), rows[-1][0] if len(rows) == limit else last

    def count(self, below_epoch: int | None = None) -> int:
        """The number of blobs; with ``below_epoch``, only the number of blobs with a lower epoch."""
        if below_epoch is None:
            return int(self._query("SELECT COUNT(*) FROM objects")[0][0])
        return int(self._query("SELECT COUNT(*) FROM objects WHERE epoch < ?", (below_epoch,))[0][0])

    def last_row(self) -> int:
        """The highest row number among the blobs."""
        return int(self._query("SELECT MAX(rowid) FROM objects")[0][0] or 0)

    def numbered_checkpoints(self) -> list[dict[str, Any]]:
        """Checkpoints with their row numbers, newest first: ``{id, value}``."""
        rows = self._query("SELECT id, value FROM checkpt_v2 ORDER BY id DESC")
        return [{"id": row[0], "value": decode_checkpoint(row[1])} for row in rows]

    def sizes(self) -> tuple[int, int]:
        """The size of the file, and the free space in its file system, both in bytes."""
        space = os.statvfs(self.path)
        return os.stat(self.path).st_size, space.f_bsize * space.f_bavail


def _damaged(errnum: int, digest: bytes, reason: str | None) -> DamagedBlob:
    return DamagedBlob(errnum, f"blob {encode_blobref(_HASH_NAMES[len(digest)], digest)} is damaged: {reason}")


def connect(path: str) -> sqlite3.Connection:
    """Open a database. If its file system has no locks, the caller must know that nobody else uses the file.

    A new database gets mode 0600, because it will contain the environments of jobs. SQLite's logs inherit the mode.
    """
    # Never open an existing file: closing it would release our locks on it. SQLite reports any other error itself.
    with suppress(OSError):
        os.close(os.open(os.path.realpath(path), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    if has_locks(os.path.dirname(path) or ".", of_records=True):
        return sqlite3.connect(path, timeout=_LOCK_TIMEOUT, isolation_level=None)
    # Unlike nolock=1, this can still open a database that has a write-ahead log.
    return sqlite3.connect(_uri(path, "vfs=unix-none"), isolation_level=None, uri=True)


def _uri(path: str, query: str) -> str:
    from urllib.parse import quote

    return f"file://{quote(os.fsencode(os.path.realpath(path)))}?{query}"


def tables_of(database: sqlite3.Connection) -> set[str]:
    """The names of a database's tables."""
    return {_text(name) for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}


def checkpoint_tables(path: str) -> set[str]:
    """The tables of a database that hold a checkpoint; none if it is missing, damaged or in use."""
    if not os.path.isfile(path):
        return set()
    # An immutable database gets no files beside it, but SQLite would ignore the write-ahead log that a crash left.
    # It looks for that log only beside the target of a link.
    access = "mode=ro" if os.path.isfile(f"{os.path.realpath(path)}-wal") else "immutable=1"
    queries = {"checkpt": _NEWEST_OLD, "checkpt_v2": _NEWEST}
    try:
        with closing(sqlite3.connect(_uri(path, access), timeout=0, uri=True)) as database:
            check_schema(lambda statement: database.execute(statement).fetchall(), path)
            return {
                name for name in tables_of(database) & queries.keys() if database.execute(queries[name]).fetchall()
            }
    except sqlite3.Error, FluxError, UnicodeDecodeError:
        return set()


@contextmanager
def replace_database(path: str, temporary: str, max_checkpoints: int = MAX_CHECKPOINTS) -> Iterator[SqliteBacking]:
    """Yield a new database at ``temporary``. It replaces ``path`` if the block succeeds, and is removed otherwise.

    Raises FluxError EBUSY if another process uses ``path``, before or after the block.
    """
    with locking_database(path, _LOCK_TIMEOUT):
        has_old_table = "checkpt" in checkpoint_tables(path)
    remove_database(temporary)
    backing = SqliteBacking(temporary, volatile=True, max_checkpoints=max_checkpoints)
    try:
        if has_old_table:
            backing.add_old_table()
        yield backing
        backing.close()
        copy_permissions(path, temporary)
        # The earlier database may have been read-only, but a broker must write to this one.
        with suppress(OSError):
            os.chmod(temporary, os.stat(temporary).st_mode | 0o600)
        remove_database(path)
    except BaseException:
        backing.close()
        remove_database(temporary)
        raise
    os.rename(temporary, path)


def remove_database(path: str) -> None:
    """Remove a database and the files that SQLite keeps next to it, if they exist. FluxError EBUSY if in use."""
    with locking_database(path, _LOCK_TIMEOUT):
        for suffix in ("", "-wal", "-shm", "-journal"):
            try:
                os.unlink(path + suffix)
            except FileNotFoundError:
                continue


def _translated(error: sqlite3.Error) -> FluxError:
    text = str(error)
    for words, errnum in (
        ("disk I/O", errno.EIO),
        ("readonly", errno.EPERM),
        ("unable to open", errno.EPERM),
        ("too big", errno.EFBIG),
        ("full", errno.ENOSPC),
        ("locked", errno.EBUSY),
    ):
        if words in text:
            # For a full disk, use the text of the errno, as flux-core does: users may search the log for this text.
            return FluxError(errnum, None if errnum == errno.ENOSPC else text)
    return FluxError(errno.EINVAL, text)
