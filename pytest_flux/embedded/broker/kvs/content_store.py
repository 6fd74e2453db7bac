"""The blobs of an instance, in memory and on disk. New blobs are written in the background, many at a time."""

from __future__ import annotations

import errno
import os
from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.embedded.broker.boot.recovery import is_in_place, is_recovery, place
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.blobref import DIGEST_SIZES, DamagedBlob, hasher
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.stdlog import LOG_CRIT
from pytest_flux.system.file_locks import has_locks

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor
    from pytest_flux.storage.content_sqlite import SqliteBacking

_FLUSH_DELAY = 1.0
# Limits for unwritten data, in bytes. Above the first limit, the data is written in the next rounds of the reactor.
# Above the second limit, it is written immediately.
_DIRTY_BYTES = 8 << 20
_MOST_DIRTY_BYTES = 64 << 20
# Bytes of one SQLite transaction. On a nearly full disk, small transactions still succeed for some of the blobs.
_BATCH_BYTES = 1 << 20
_CLEAN_BYTES = 4 << 20
_MAX_BLOB = (1 << 31) - 1
_SEEN_MAX = 256 << 20
# The number of replaced versions of KVS directories that can still be loaded.
_SUPERSEDED = 64
# The same for directories with few entries, whose versions take only 1 to 5 kB of memory each.
_SUPERSEDED_SMALL = 10_000


class Source(Protocol):
    """An object that is encoded only when its blob is needed."""

    def encode(self) -> bytes:
        """The bytes of the blob."""


class BlobCache:
    """A cache of blobs that are also stored on disk: the most recently used ones, up to a number of bytes.

    The most recent blob is kept whatever its size, because new blobs are often read immediately.
    """

    def __init__(self, capacity: int = _CLEAN_BYTES) -> None:
        self._capacity = capacity
        self._blobs: OrderedDict[bytes, bytes] = OrderedDict()
        self.size = 0

    def __len__(self) -> int:
        return len(self._blobs)

    def get(self, digest: bytes) -> bytes | None:
        """A blob; None if it is not in the cache."""
        blob = self._blobs.get(digest)
        if blob is not None:
            self._blobs.move_to_end(digest)
        return blob

    def add(self, digest: bytes, blob: bytes) -> None:
        """Add a blob, and drop the oldest ones if there is no room."""
        if digest not in self._blobs:
            self._blobs[digest] = blob
            self.size += len(blob)
            while self.size > self._capacity and len(self._blobs) > 1:
                self.size -= len(self._blobs.popitem(last=False)[1])

    def clear(self) -> None:
        """Drop all blobs."""
        self._blobs.clear()
        self.size = 0


class ContentStore:
    """The blobs of an instance.

    SQLite is imported, and the file is created, only when a blob must be written, or when a requested blob
    is not in memory. Short-lived instances never need it. ``volatile`` says that the statedir is removed with the
    broker. ``failure`` is the reason why the last attempt to write blobs failed, for example a full disk; the blobs
    then stay in memory. Blobs of more than ``blob_max`` bytes are not read from disk. For ``tentative``, see
    SqliteBacking.
    """

    def __init__(
        self,
        reactor: Reactor,
        statedir: str,
        hash_name: str,
        *,
        volatile: bool,
        report_error: Callable[[str], None],
        blob_max: int = _MAX_BLOB,
        tentative: bool = False,
    ) -> None:
        self.hash_name = hash_name
        self.digest_size = DIGEST_SIZES[hash_name]
        self.path = os.path.join(statedir, "content.sqlite")
        self.volatile = volatile
        self.clean = BlobCache()
        self.dirty: dict[bytes, bytes] = {}
        self.dirty_bytes = 0
        self._held: dict[bytes, tuple[Source, int]] = {}
        self._superseded: OrderedDict[bytes, Source] = OrderedDict()
        self._superseded_small: OrderedDict[bytes, Source] = OrderedDict()
        self.failure: FluxError | None = None
        self._has_been_full = False
        self._hash: Callable[[bytes], bytes] | None = None
        self._reactor = reactor
        self._report_error = report_error
        self._blob_max = blob_max
        self._opens_tentatively = tentative
        self._backing: SqliteBacking | None = None
        self._timer: Timer | None = None
        self._closed = False
        self._is_backed = True
        self._options: dict[str, str] = {}
        self.blob_limit = _MAX_BLOB

    # -- the modules content and content-sqlite

    @property
    def is_backed(self) -> bool:
        """Whether blobs are written to a file: only while the module content-sqlite is loaded."""
        return self._is_backed

    def configure(self, options: dict[str, str]) -> None:
        """Set the arguments of the module content. FluxError EINVAL if one is invalid."""
        numbers = {name: _number(name, value) for name, value in options.items()}
        self.blob_limit = numbers.get("blob-size-limit", _MAX_BLOB)
        self.clean = BlobCache(numbers.get("purge-target-size", _CLEAN_BYTES))

    def forget(self) -> None:
        """Empty the cache. If there is a file, first write the blobs that are not on disk yet.

        If writing fails, for example because the disk is full, these blobs stay in memory, and are written later.
        """
        try:
            self.flush()
        except FluxError:
            if not self._is_backed:
                self.dirty.clear()
                self.dirty_bytes = 0
        self.clean.clear()
        self._superseded.clear()

    def use(self, options: dict[str, str]) -> None:
        """Set the arguments with which content-sqlite will open the file. FluxError EINVAL if one is invalid."""
        _check_sqlite(options)
        self._options = options

    def attach(self, options: dict[str, str]) -> None:
        """Open the database file, because the module content-sqlite is being loaded. ``options`` are its arguments.

        Raises FluxError if the file cannot be opened or an argument is invalid.
        """
        self.use(options)
        self._is_backed = True
        try:
            if "truncate" in options:
                self.clean.clear()
                for suffix in ("", "-wal", "-shm", "-journal"):
                    if os.path.exists(self.path + suffix):
                        os.unlink(self.path + suffix)
            elif os.path.exists(self.path) and not os.access(self.path, os.W_OK):
                raise FluxError(errno.EPERM)
            _ = self.backing
        except OSError as error:
            self._is_backed = False
            raise FluxError(error.errno or errno.EIO) from None
        self._flush_in_background()

    def detach(self) -> bool:
        """Write everything and close the file. From now on, blobs stay in memory.

        Return False if a permanent file lacks some blobs.
        """
        is_written = True
        try:
            self.confirm()
            self.flush()
        except FluxError:
            # flush() has logged the error and kept the blobs.
            is_written = self.volatile or not self._is_backed
        self._disarm()
        self._is_backed = False
        self.failure = None
        if self._backing is not None:
            self._backing.close()
            self._backing = None
        return is_written

    @property
    def backing(self) -> SqliteBacking:
        """The database file, which is opened on first use. Raises FluxError if that fails."""
        if self._backing is None:
            try:
                from pytest_flux.storage.content_sqlite import SqliteBacking
            except ImportError as error:
                # Python can be built without SQLite. Go on as if the module content-sqlite were not loaded.
                self._is_backed = False
                raise FluxError(errno.ENOSYS, f"no file, blobs stay in memory: {error}") from None

            if not self._is_backed:
                raise FluxError(errno.ENOSYS)
            if self._closed and not self.dirty:
                raise FluxError(errno.ENOSYS, "the content store is closed")
            self._backing = SqliteBacking(
                self.path,
                volatile=self.volatile,
                blob_max=self._blob_max,
                options=self._options,
                tentative=self._opens_tentatively,
                # A temporary file is not worth the time and memory for loading LZ4.
                compress=not self.volatile,
            )
            self._opens_tentatively = False
        return self._backing

    def confirm(self) -> None:
        """Make tentative writes permanent, and all later ones. Raises FluxError."""
        if self._backing is not None:
            self._backing.confirm()

    @property
    def has_file(self) -> bool:
        """Whether there is a file with blobs."""
        return self._is_backed and (self._backing is not None or os.path.exists(self.path))

    def extent(self) -> tuple[int, int]:
        """The number of blobs, and a size in bytes: the file's size plus that of the blobs that are not yet in it."""
        count, size = (self.backing.count(), self.backing.sizes()[0]) if self.has_file else (0, 0)
        return count + len(self.dirty), size + self.dirty_bytes

    def hash(self, data: bytes) -> bytes:
        """The digest of a blob."""
        if self._hash is None:
            self._hash = hasher(self.hash_name)
        return self._hash(data)

    def store(self, data: bytes) -> bytes:
        """Store a blob, and return its digest. The blob is written to disk after a moment, or by ``flush``."""
        if len(data) > self.blob_limit:
            raise FluxError(errno.EFBIG)
        digest = self.hash(data)
        self._add(digest, data)
        return digest

    def _add(self, digest: bytes, data: bytes) -> None:
        if digest not in self.dirty:
            # Store the blob again even if it is on disk: this marks it as used, and protects it from garbage
            # collection.
            self.dirty[digest] = data
            self.dirty_bytes += len(data)
            if self._timer is None:
                self._arm(0.0 if self.dirty_bytes > _DIRTY_BYTES else _FLUSH_DELAY)
            elif self.dirty_bytes - len(data) <= _DIRTY_BYTES < self.dirty_bytes and self.failure is None:
                # Arm the timer only when the limit is crossed, not again for each further blob.
                self._arm(0.0)

    # -- blobs that may never be written

    def hold(self, digest: bytes, source: Source) -> None:
        """Keep ``source`` instead of a blob, and encode it only when needed. Call this once for each use of the blob.

        Each commit creates a new version of a large KVS directory. Most versions are replaced before the next flush,
        and such a version is never encoded, compressed and written. It can still be loaded for a while.
        """
        self._superseded.pop(digest, None)
        if digest not in self.dirty:
            self._held[digest] = source, self._held.get(digest, (source, 0))[1] + 1
            if self._timer is None:
                self._arm(_FLUSH_DELAY)

    def supersede(self, digest: bytes, *, is_small: bool = False) -> None:
        """End one use of a held blob. After the last use, it is dropped without being written."""
        held = self._held.pop(digest, None)
        if held is None:
            return
        source, uses = held
        if uses > 1:
            self._held[digest] = source, uses - 1
            return
        recent, limit = (self._superseded_small, _SUPERSEDED_SMALL) if is_small else (self._superseded, _SUPERSEDED)
        recent[digest] = source
        if len(recent) > limit:
            recent.popitem(last=False)

    @property
    def has_held(self) -> bool:
        """Whether there are blobs that have not been encoded yet."""
        return bool(self._held or self._superseded or self._superseded_small)

    def _source(self, digest: bytes) -> Source | None:
        if digest in self._held:
            return self._held[digest][0]
        return self._superseded.get(digest) or self._superseded_small.get(digest)

    def keep(self, digest: bytes) -> None:
        """Let the next flush write a held blob."""
        source = self._source(digest)
        if source is not None:
            for unwritten in (self._held, self._superseded, self._superseded_small):
                unwritten.pop(digest, None)
            self._add(digest, source.encode())

    def keep_held(self) -> None:
        """Let the next flush write all held blobs that are still in use."""
        for digest in list(self._held):
            self.keep(digest)

    # -- reading and writing

    def load(self, digest: bytes) -> bytes:
        """Load a blob. FluxError ENOENT if there is none, EPROTO if the digest has the wrong size."""
        if len(digest) != self.digest_size:
            raise FluxError(errno.EPROTO)
        blob = self.dirty.get(digest)
        if blob is None:
            blob = self.clean.get(digest)
        if blob is None:
            source = self._source(digest)
            if source is not None:
                return source.encode()
            if not self.has_file:
                raise FluxError(errno.ENOENT)
            blob = self.load_from_file(digest)
            self.clean.add(digest, blob)
        return blob

    def load_from_file(self, digest: bytes) -> bytes:
        """Read a blob from the database. Damage is described in the log: clients get only flux-core's errno."""
        try:
            return self.backing.load(digest)
        except DamagedBlob as error:
            self._report_error(f"content store: {error.text}")
            raise FluxError(error.errnum) from None

    def flush(self) -> None:
        """Write the blobs that are not on disk yet. If that raises FluxError, they are kept for the next attempt."""
        self.keep_held()
        self._disarm()
        if not self._is_backed:
            raise FluxError(errno.ENOSYS)
        while self.dirty:
            self._write_batch()
        self.failure = None

    def check_recovery(self) -> None:
        """Raise FluxError for a client that is syncing after the disk has been full."""
        if self._has_been_full:
            self.flush()
            text = "the disk has been full, after which flux-core fails or hangs in a sync; restart the instance"
            # `flux kvs` prints only the errno.
            explain(text)
            raise FluxError(errno.ENOSPC, text)

    def _flush_in_background(self) -> None:
        """Write some blobs now, and the rest in the next rounds of the reactor, so that requests are served."""
        self._timer = None
        self.keep_held()
        try:
            if self.dirty:
                self._write_batch()
            while self.dirty_bytes > _MOST_DIRTY_BYTES:
                self._write_batch()
        except FluxError:
            # The error was logged. The blobs are kept, and written later.
            return
        if self.dirty:
            self._arm(0.0)

    def _write_batch(self) -> None:
        batch: list[tuple[bytes, bytes]] = []
        size = 0
        for digest, blob in self.dirty.items():
            batch.append((digest, blob))
            size += len(blob)
            if size > _BATCH_BYTES:
                break
        try:
            self.backing.store(batch)
        except FluxError as error:
            if self.failure is None or self.failure.errnum != error.errnum:
                self._report_error(f"content store: {error.text or error.strerror}")
            self.failure = error if self._is_backed else None
            self._has_been_full = self._has_been_full or error.errnum == errno.ENOSPC
            self._arm(_FLUSH_DELAY)
            raise
        self.failure = None
        for digest, blob in batch:
            del self.dirty[digest]
            self.dirty_bytes -= len(blob)
            self.clean.add(digest, blob)

    def _arm(self, delay: float) -> None:
        """Schedule a flush in ``delay`` seconds."""
        self._disarm()
        if not self._closed and self._is_backed:
            self._timer = self._reactor.call_later(delay, self._flush_in_background)

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def checkpoints(self) -> list[Any]:
        """The checkpoints, newest first."""
        return self.backing.checkpoints() if self.has_file else []

    def put_checkpoint(self, value: object) -> None:
        """Write all blobs and a checkpoint, and sync them to disk."""
        self.flush()
        self.backing.put_checkpoint(value)

    def renew_checkpoint(self, value: object) -> None:
        """Write a checkpoint without sync: it survives this process, but not a crash of the machine.

        It replaces the previous checkpoint that was written without sync.
        """
        self.flush()
        self.backing.renew_checkpoint(value)

    def close(self) -> None:
        """Write the remaining blobs, unless the file will be removed anyway, and close the file."""
        if self._closed:
            return
        self._closed = True
        self._disarm()
        try:
            if not self.volatile and self._is_backed:
                self.flush()
        except FluxError as error:
            self._report_error(f"content store: {len(self.dirty)} blobs are lost: {error.text or error.strerror}")
        if self._backing is not None:
            self._backing.close()
            self._backing = None


def _number(name: str, value: str) -> int:
    if not value.isdecimal():
        raise FluxError(errno.EINVAL, f"error parsing {name}")
    return int(value)


def _check_sqlite(options: dict[str, str]) -> None:
    for name, known in (
        ("journal_mode", ("DELETE", "TRUNCATE", "PERSIST", "MEMORY", "WAL", "OFF")),
        ("synchronous", ("EXTRA", "FULL", "NORMAL", "OFF")),
    ):
        if options.get(name, known[0]) not in known:
            raise FluxError(errno.EINVAL, f"invalid {name} specified")
    if _number("max-checkpoints", options.get("max-checkpoints", "1")) < 1:
        raise FluxError(errno.EINVAL, "invalid max-checkpoints specified")


def require_locks(attributes: Attributes) -> None:
    """Raise FluxError if the user's statedir has no locks: only SQLite's lock keeps a second instance out of it."""
    directory, volatile = place(attributes)
    is_ours = volatile or attributes.has_default_statedir or "broker.statedir-private" in attributes
    if not is_ours and not has_locks(directory, of_records=True):
        raise FluxError(
            errno.ENOLCK,
            f"statedir {directory}: its file system has no file locks, which keep two instances from corrupting the "
            "database; choose a directory on another file system, or mount this one with locks (Lustre: -o flock)",
        )


def open_store(reactor: Reactor, attributes: Attributes, log: BrokerLog) -> ContentStore:
    """Open the content store of an instance, on rank 0. FluxError EINVAL for an unknown ``content.hash``."""
    hash_name = attributes.get("content.hash") or "sha1"
    if hash_name not in DIGEST_SIZES:
        raise FluxError(errno.EINVAL, f"unknown hash type {hash_name}")
    directory, volatile = place(attributes)
    if not volatile:
        try:
            import sqlite3  # noqa: F401
        except ImportError as error:
            raise FluxError(errno.ENOSYS, f"statedir {directory} needs a Python with SQLite: {error}") from None
    require_locks(attributes)
    return ContentStore(
        reactor,
        directory,
        hash_name,
        volatile=volatile,
        # In recovery mode, the state may come from an untrusted source: limit the size of its blobs.
        blob_max=_SEEN_MAX if is_recovery(attributes) else _MAX_BLOB,
        tentative=is_in_place(attributes),
        report_error=lambda text: log.write(LOG_CRIT, text, "content"),
    )
