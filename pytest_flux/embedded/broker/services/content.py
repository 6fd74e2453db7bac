"""`content`, `content-backing` and `content-sqlite`: blobs by their hash (RFC 10).

Rank 0 has the store. The other ranks forward requests and cache blobs. `content-backing` accesses the file itself,
without the cache. In flux-core, it can also be called by the name of its module, `content-sqlite`.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn

from pytest_flux.embedded.broker.core.files import open_regular
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.kvs.content_store import BlobCache
from pytest_flux.protocol.blobref import DIGEST_SIZES, decode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import Message

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.kvs.content_store import ContentStore
    from pytest_flux.reactor.reactor import Reactor


# Limits of one request. As in flux-core, a request must not block the broker for more than about 100 ms.
_MARK_LIMIT = 16384
_DELETE_LIMIT = 8192
_WINDOW_LIMIT = 1 << 19
# Longer work is split into parts, one for each round of the reactor. This is the duration of a part, in seconds.
_TURN = 0.02


def _checkpoints(store: ContentStore, write_first: Callable[[], None]) -> list[Any]:
    """The checkpoints, newest first. If there are none, write the first one: flux-core has one from the start."""
    found = store.checkpoints()
    if not found:
        write_first()
        found = store.checkpoints()
    if not found:
        raise FluxError(errno.ENOENT)
    return found


class ContentService(Service):
    """The service of rank 0. It also writes checkpoints, so that they are written after their blobs."""

    name = "content"

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        reactor: Reactor,
        store: ContentStore,
        write_first: Callable[[], None],
    ) -> None:
        super().__init__(router, log)
        self._reactor = reactor
        self._store = store
        self._write_first = write_first

    @method("load")
    def load(self, request: Request) -> bytes | None:
        """Digest, as bytes → blob. ENOENT if there is none, EPROTO if the digest has the wrong size."""
        return self._store.load(request.message.payload or b"") or None

    @method("store")
    def store(self, request: Request) -> bytes:
        """Blob → digest, as bytes."""
        self._store.confirm()
        return self._store.store(request.message.payload or b"")

    @method("flush")
    def flush(self, request: Request) -> Answer:
        """→ an empty response, sent once all blobs are in the backing store."""
        self._store.check_recovery()
        self._store.flush()
        return None

    @method("dropcache")
    def dropcache(self, request: Request) -> Answer:
        """→ empty, after all blobs that are also on disk were removed from memory."""
        self._store.clean.clear()
        return None

    @method("checkpoint-get")
    def checkpoint_get(self, request: Request) -> Answer:
        """→ ``{value: [checkpoint]}``, newest first. ENOENT if there is none."""
        if not self._store.is_backed:
            raise FluxError(errno.ENOSYS, "checkpoint get unavailable, no backing store")
        return {"value": _checkpoints(self._store, self._write_first)}

    @method("checkpoint-put")
    def checkpoint_put(self, request: Request) -> Answer:
        """``{value: checkpoint}`` → an empty response, sent once the checkpoint and all blobs are on disk."""
        if not self._store.is_backed:
            raise FluxError(errno.ENOSYS, "checkpoint put unavailable, no backing store")
        self._store.put_checkpoint(request.field("value", dict))
        return None

    @method("mmap-add")
    def mmap_add(self, request: Request) -> Later:
        """``{path, chunksize, tag}`` → an empty response, sent once all blobs of the file are stored.

        flux-core maps the file into memory, and reads it when a blob is requested. Here the file is copied, a part in
        each round of the reactor.
        """
        path, chunk_size = request.field("path", str), request.field("chunksize", int)
        request.field("tag", str)
        if not os.path.isabs(path):
            raise FluxError(errno.EINVAL, "path must be fully qualified")
        if chunk_size < 0:
            raise FluxError(errno.EINVAL, f"chunksize {chunk_size} is negative")
        try:
            descriptor = open_regular(path)
        except OSError as error:
            raise FluxError(error.errno or errno.EIO, f"{path}: {error.strerror}") from None
        except ValueError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        from pytest_flux.storage.database_copy import data_chunks

        chunks = data_chunks(descriptor, os.fstat(descriptor).st_size, chunk_size)

        def copy() -> None:
            done = request not in self.held
            until = self._reactor.monotonic() + _TURN
            try:
                while not done and self._reactor.monotonic() < until:
                    done = (chunk := next(chunks, None)) is None
                    if chunk is not None:
                        self._store.store(chunk[1])
            except OSError as error:
                self.release(request)
                request.error(error.errno or errno.EIO, f"{path}: {error.strerror}")
                done = True
            if not done:
                self._reactor.call_soon(copy)
                return
            os.close(descriptor)
            if request in self.held:
                self.release(request)
                request.respond()

        later = self.hold(request)
        copy()
        return later

    @method("mmap-remove")
    def mmap_remove(self, request: Request) -> Answer:
        """``{tag}`` → empty. This does nothing, because no file is mapped."""
        request.field("tag", str)
        return None

    @method("register-backing")
    def register_backing(self, request: Request) -> NoReturn:
        """``{name}``: refused. Only the module content-sqlite can store blobs in a file."""
        request.field("name", str)
        if self._store.is_backed:
            raise FluxError(errno.EBUSY, "content backing store is already active")
        raise FluxError(errno.ENOTSUP, "embedded brokers support only the content-sqlite backing store")

    @method("unregister-backing")
    def unregister_backing(self, request: Request) -> NoReturn:
        """Refused. Remove the module content-sqlite instead."""
        if not self._store.is_backed:
            raise FluxError(errno.EINVAL, "content backing store is not active")
        raise FluxError(errno.EBUSY, "the content backing store of an embedded broker is built in")

    @method("stats-get")
    def stats_get(self, request: Request) -> Answer:
        """→ statistics about the blobs in memory."""
        store = self._store
        count = len(store.clean) + len(store.dirty)
        return _stats(count, len(store.dirty), store.clean.size + store.dirty_bytes)


class ContentBackingService(Service):
    """The service on rank 0; other ranks have none."""

    name = "content-backing"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, store: ContentStore, write_first: Callable[[], None]) -> None:
        super().__init__(router, log)
        self._store = store
        self._write_first = write_first

    @method("load")
    def load(self, request: Request) -> bytes | None:
        """Digest → blob, as it is on disk."""
        digest = self._digest(request)
        self._settle()
        return self._store.load_from_file(digest) or None

    @method("store")
    def store(self, request: Request) -> bytes:
        """Blob → digest. The blob is written immediately."""
        blob = request.message.payload or b""
        digest = self._store.hash(blob)
        self._store.confirm()
        self._store.backing.store([(digest, blob)])
        return digest

    @method("fill")
    def fill(self, request: Request) -> Answer:
        """``{full}`` → empty. While ``full`` is true, writing blobs fails as on a full disk. Tests use this."""
        self._store.backing.is_full = request.field("full", bool)
        return None

    @method("validate")
    def validate(self, request: Request) -> Answer:
        """Digest → empty; ENOENT if the blob does not exist or is damaged."""
        digest = self._digest(request)
        self._settle()
        self._store.backing.validate(digest)
        return None

    @method("checkpoint-get")
    def checkpoint_get(self, request: Request) -> Answer:
        """→ ``{value: [checkpoint]}``, newest first. ENOENT if there is none."""
        return {"value": _checkpoints(self._store, self._write_first)}

    @method("checkpoint-put")
    def checkpoint_put(self, request: Request) -> Answer:
        """``{value: checkpoint}`` → empty."""
        self._store.backing.put_checkpoint(request.field("value", dict))
        return None

    @method("mark")
    def mark(self, request: Request) -> Answer:
        """``{epoch, hashes: [blobref]}`` → ``{marked}``: mark blobs that are still needed (flux-gc)."""
        epoch, hashes = request.field("epoch", int), request.field("hashes", list)
        if len(hashes) > _MARK_LIMIT:
            text = f"mark request of {len(hashes)} hashes exceeds limit of {_MARK_LIMIT}"
            raise FluxError(errno.EINVAL, text)
        digests = [decode_blobref(ref) for ref in hashes]
        if any(len(digest) != self._store.digest_size for digest in digests):
            raise ProtocolError("blobref uses a different hash type", request.topic)
        return {"marked": self._store.backing.mark(epoch, digests)}

    @method("sweep")
    def sweep(self, request: Request) -> Answer:
        """``{epoch, cursor, high_water, delete_cap, window}`` → ``{deleted, cursor}``: delete unmarked blobs."""
        names = ("epoch", "cursor", "high_water", "delete_cap", "window")
        epoch, cursor, high_water, delete_cap, window = (request.field(name, int) for name in names)
        if cursor < 0 or high_water < 0 or delete_cap <= 0 or window <= 0:
            raise FluxError(errno.EINVAL)
        last = min(cursor + min(window, _WINDOW_LIMIT), high_water)
        deleted, cursor = self._store.backing.sweep(epoch, cursor, last, min(delete_cap, _DELETE_LIMIT))
        return {"deleted": deleted, "cursor": cursor}

    @method("gc-info")
    def gc_info(self, request: Request) -> Answer:
        """``{epoch, get_count?: bool}`` → ``{current_epoch, high_water, candidates?}``."""
        epoch, backing = request.field("epoch", int), self._store.backing
        answer: dict[str, Any] = {"current_epoch": backing.epoch, "high_water": backing.last_row()}
        if request.field("get_count", bool, default=False):
            answer["candidates"] = backing.count(epoch)
        return answer

    def _digest(self, request: Request) -> bytes:
        digest = request.message.payload or b""
        if len(digest) != self._store.digest_size:
            raise FluxError(errno.EPROTO)
        return digest

    def _settle(self) -> None:
        # Write pending blobs now. In flux-core, the backing store gets each blob immediately. Here, blobs may wait in
        # memory for up to a second.
        self._store.flush()


class ContentSqliteService(Service):
    """The service `content-sqlite`, which returns statistics about the database file."""

    name = "content-sqlite"

    def __init__(self, router: Router, log: BrokerLog, store: ContentStore) -> None:
        super().__init__(router, log)
        self._store = store

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ counts, sizes, configuration and checkpoints. Durations are not measured, and are 0."""
        backing = self._store.backing
        size, free = backing.sizes()
        untimed = {"min": 0.0, "max": 0.0, "mean": 0.0, "stddev": 0.0}
        return {
            "object_count": backing.count(),
            "current_epoch": backing.epoch,
            "dbfile_size": size,
            "dbfile_free": free,
            "load_time": {"count": backing.loaded, **untimed},
            "store_time": {"count": backing.stored, **untimed},
            "config": {"journal_mode": backing.journal_mode, "synchronous": backing.synchronous},
            "checkpoints": backing.numbered_checkpoints(),
        }


class RemoteContentService(Service):
    """The service `content` on all ranks except rank 0."""

    name = "content"

    def __init__(self, router: Router, log: BrokerLog, attributes: Attributes) -> None:
        super().__init__(router, log)
        self._digest_size = DIGEST_SIZES[attributes.get("content.hash") or "sha1"]
        self._cache = BlobCache()

    @method("load")
    def load(self, request: Request) -> bytes | Later | None:
        """As on rank 0, but blobs that were loaded before come from the cache."""
        digest = request.message.payload or b""
        if len(digest) != self._digest_size:
            raise FluxError(errno.EPROTO)
        blob = self._cache.get(digest)
        if blob is not None:
            return blob or None
        return self._ask(request, lambda loaded: self._cache.add(digest, loaded))

    @method("store")
    def store(self, request: Request) -> Later:
        """As on rank 0. The response is sent when rank 0 has the blob."""
        return self._ask(request)

    @method("flush")
    def flush(self, request: Request) -> Answer:
        """→ empty, because this rank has no blobs that rank 0 lacks."""
        return None

    @method("dropcache")
    def dropcache(self, request: Request) -> Answer:
        """→ empty, after all blobs were removed from the cache."""
        self._cache.clear()
        return None

    @method("register-backing")
    def register_backing(self, request: Request) -> NoReturn:
        """Refused on this rank."""
        raise FluxError(errno.EINVAL, "content backing store can only be registered on rank 0")

    @method("checkpoint-get")
    def checkpoint_get(self, request: Request) -> Later:
        """As on rank 0."""
        return self._ask(request)

    @method("checkpoint-put")
    def checkpoint_put(self, request: Request) -> Later:
        """As on rank 0."""
        return self._ask(request)

    @method("stats-get")
    def stats_get(self, request: Request) -> Answer:
        """→ statistics about the blobs in memory."""
        return _stats(len(self._cache), 0, self._cache.size)

    def _ask(self, request: Request, keep: Callable[[bytes], None] = lambda _: None) -> Later:
        """Forward a request to the parent, and relay its response. ``keep`` gets the payload of a success."""

        def relay(response: Message) -> None:
            if response.errnum:
                request.error(response.errnum, response.text())
            else:
                keep(response.payload or b"")
                request.respond(response.payload)

        self.router.rpc(request.topic, request.message.payload, relay, upstream=True)
        return LATER


def _stats(count: int, dirty: int, size: int) -> dict[str, Any]:
    return {
        "count": count,
        "valid": count,
        "dirty": dirty,
        "size": size,
        "flush-batch-count": 0,
        "mmap": {"tags": {}, "blobs": 0},
    }
