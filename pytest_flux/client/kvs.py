"""Read and write the key-value store of an instance.

``Kvs(flux)`` sends no request, and many Kvs objects may share a handle. Keys are names separated by dots; values are
bytes. Errors are FluxError with the store's errno: ENOENT for a missing key, EISDIR for a directory instead of a
value, ENOTDIR for a value instead of a directory, ENOTSUP for an unknown namespace, EPERM for another user's
namespace.
"""

from __future__ import annotations

import errno
import json
from collections import namedtuple
from collections.abc import Generator, Iterator

from pytest_flux.client.hints import Hinting
from pytest_flux.client.timeouts import ROUND_TRIP, allows_no_time, optional_seconds
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import DIGEST_SIZES, blobref_of, decode_blobref, encode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.json_value import compact, loads
from pytest_flux.protocol.treeobj import DIR, SYMLINK, VALREF, TreeObject, decode_treeobj, join_key
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.connection import Connection, Rpc
    from pytest_flux.client.timeouts import Timeout

    Json = Any


READDIR, READLINK, WATCH, WAITCREATE, TREEOBJ = 1, 2, 4, 8, 16
WATCH_FULL, WATCH_UNIQ, WATCH_APPEND, STREAM = 64, 128, 256, 512
"""Flags of a lookup."""

NO_MERGE, SYNC = 1, 4
"""Flags of a commit: do not merge it with other commits; answer only when it is on disk."""

NAMESPACE_VARIABLE = "FLUX_KVS_NAMESPACE"
"""The environment variable with the default namespace."""

PRIMARY = "primary"

_APPEND = 32
_UNKNOWN = 0xFFFFFFFF

_LARGE = 1 << 20
"""From this size on, in bytes, we write and read the blobs of values ourselves.

The KVS stores all but short values as blobs. Its own requests contain values as base64 in JSON, which takes several
times as long for large values.
"""


class Root(namedtuple("Root", "ref sequence")):
    """A root of the store: its blobref, and its sequence number within the namespace."""

    __slots__ = ()
    ref: str
    sequence: int


_OTHER_NAMES = {
    "ls(), or walk()": "keys items list dir readdir",
    "unlink()": "delete remove rm pop",
    "put()": "set write store update",
    "get()": "read load fetch",
    "exists()": "has contains has_key",
    "watch(), or wait_create()": "wait wait_for subscribe",
}


class Kvs(Hinting):
    """A namespace of the key-value store. It can also be used as a mapping: ``kvs["a.b"] = "c"``.

    If ``at`` is the blobref or dirref of a root, the object is a snapshot of the store at that root.

    Attributes that are not described here are internal.
    """

    _others = _OTHER_NAMES

    def __init__(
        self, flux: Connection, namespace: str | None = None, *, at: str | dict[str, Any] | None = None
    ) -> None:
        self.flux = flux
        if namespace is None:
            namespace = os.environ.get(NAMESPACE_VARIABLE) or PRIMARY
        self.namespace = namespace
        if isinstance(at, str):
            at = treeobj.dirref(at).json()
        # A copy, because a snapshot must not change.
        self.at: dict[str, Any] | None = None if at is None else loads(compact(at))

    def __repr__(self) -> str:
        return f"<Kvs {self.namespace}{'' if self.at is None else ', a past root'}>"

    # -- reading

    def lookup(self, key: str, flags: int = 0, *, large_as_refs: bool = False) -> Rpc:
        """Request a key. The answer is ``{val: tree object}``; some flags ask for a stream of answers.

        With ``large_as_refs``, an embedded broker may answer with references to the blobs of a large value.
        """
        if not key:
            raise FluxError(errno.EINVAL)
        request: dict[str, Any] = {"key": key, "flags": flags}
        if large_as_refs:
            request["large"] = _LARGE
        if self.at is not None:
            return self.flux.rpc("kvs.lookup", {**request, "rootdir": self.at})
        service = "kvs-watch" if flags & (WATCH | WAITCREATE | STREAM) else "kvs"
        request["namespace"] = self.namespace
        return self.flux.rpc(f"{service}.lookup", request, streaming=bool(flags & (WATCH | STREAM)))

    def entry(self, key: str, flags: int = TREEOBJ) -> TreeObject:
        """Return the tree object that stores a key's value."""
        return value_of(self.lookup(key, flags).get())

    def get(self, key: str, *default: Any) -> bytes:  # noqa: ANN401 - of the caller's type
        """Return a key's value. If the key is missing, return ``default`` if given, or else raise FluxError."""
        try:
            found = value_of(self.lookup(key, large_as_refs=True).get())
        except FluxError as error:
            if not default or error.errnum != errno.ENOENT:
                raise
            given: bytes = default[0]
            return given
        if found.type != VALREF:
            return found.value()
        return b"".join([self.flux.rpc("content.load", decode_blobref(ref)).get_bytes() for ref in found.data])

    def get_text(self, key: str) -> str:
        """Return a key's value as a string. Invalid UTF-8 is decoded to surrogates."""
        return self.get(key).decode("utf-8", "surrogateescape")

    def get_json(self, key: str) -> Json:
        """Return a key's value decoded from JSON. Raises ValueError."""
        return json.loads(self.get(key))

    def ls(self, key: str = ".") -> dict[str, TreeObject]:
        """Return the entries of a directory, by name."""
        found = self.entry(key, READDIR)
        if found.type != DIR:
            raise ProtocolError("expected a directory", key)
        return {name: found.data[name] for name in sorted(found.data)}

    def exists(self, key: str) -> bool:
        """Whether a key exists."""
        try:
            self.entry(key)
        except FluxError as error:
            if error.errnum != errno.ENOENT:
                raise
            return False
        return True

    def readlink(self, key: str) -> tuple[str | None, str]:
        """Return a symlink's namespace (if any) and target. Raises FluxError if the key is not a symlink."""
        found = self.entry(key, READLINK)
        if found.type != SYMLINK:
            raise ProtocolError("expected a symlink", key)
        return found.data.get("namespace"), found.data["target"]

    def walk(self, key: str = ".") -> Iterator[tuple[str, TreeObject]]:
        """Yield the keys and entries below a directory, depth first."""
        for name, entry in self.ls(key).items():
            below = join_key(key, name)
            yield below, entry
            if entry.type in (treeobj.DIR, treeobj.DIRREF):
                yield from self.walk(below)

    def watch(
        self,
        key: str,
        *,
        wait: bool = False,
        append: bool = False,
        full: bool = False,
        uniq: bool = False,
        timeout: Timeout | None = None,
    ) -> Iterator[bytes]:
        """Subscribe to a key now, and return an iterator over its current value and each later one.

        The key must exist by the first ``next()``; with ``wait``, that call waits for it instead. The iteration ends
        with ENOENT when the key is removed. ``append`` yields only the added data. ``uniq`` yields only values that
        differ from the previous one. ``full`` also notices when a new link or parent directory changes the value.
        ``timeout`` applies to each wait (TimeoutError). Leaving the iteration ends the request.
        """
        flags = WATCH
        for is_wanted, flag in (wait, WAITCREATE), (full, WATCH_FULL), (uniq, WATCH_UNIQ):
            if is_wanted:
                flags |= flag
        if append and (full or uniq):
            # Flux would answer this combination with references to blobs, so compare whole values here.
            values = _additions(key, self._watch(key, flags, optional_seconds(timeout)))
        else:
            values = self._watch(key, flags | (WATCH_APPEND if append else 0), optional_seconds(timeout))
        # Only a generator that has started ends its request when it is closed or dropped.
        next(values)
        return values

    def _watch(self, key: str, flags: int, timeout: float | None) -> Generator[bytes, None, None]:
        """Yield a placeholder when the subscription is in effect, and then the values."""
        # The key may be created between now and the first use.
        rpc = self.lookup(key, flags | WAITCREATE)
        try:
            self._await_subscriptions(timeout)
            yield b""
            if not flags & WAITCREATE:
                self._require_key(key, rpc)
            try:
                answer = self._first_answer(rpc, key, timeout)
            except FluxError as error:
                if error.errnum != errno.ENOENT:
                    raise
                # With WATCH_FULL, Flux stops waiting for the key at the first commit that does not create it.
                rpc = self.lookup(key, flags)
                answer = self._first_answer(rpc, key, timeout)
            while True:
                if answer:
                    yield value_of(answer).value()
                answer = rpc.get(timeout)
        finally:
            rpc.cancel()
            rpc.abandon()

    def _await_subscriptions(self, timeout: float | None) -> None:
        """Wait until kvs-watch has read the keys of our earlier requests, so that no later commit can overtake them.

        Flux does not confirm a watch of a missing key, but it serves the requests of a namespace in order.
        """
        if timeout is not None:
            timeout = max(timeout, ROUND_TRIP)
        try:
            # The namespace may not exist yet, and kvs-watch would then hold back its response.
            self.flux.rpc("kvs.getroot", {"namespace": self.namespace, "flags": 0}).get(timeout)
            self.lookup(".", TREEOBJ | WAITCREATE).get(timeout)
        except FluxError:
            # The watch has the same error, and raises it when it is read.
            return

    def _require_key(self, key: str, watch: Rpc) -> None:
        """Raise FluxError if a key does not exist, unless its ``watch`` has a response from when it did."""
        try:
            self.lookup(key, TREEOBJ).get()
        except FluxError:
            if not watch.is_ready():
                raise

    def wait_create(self, key: str, timeout: Timeout | None = None) -> bytes:
        """Wait until a key exists, and return its value."""
        return value_of(self._first_answer(self.lookup(key, WAITCREATE), key, timeout)).value()

    def _first_answer(self, rpc: Rpc, key: str, timeout: Timeout | None) -> dict[str, Any]:
        """Wait for the first answer about a key. If the key exists, a timeout of 0 is enough."""
        try:
            return rpc.get(timeout)
        except TimeoutError as late:
            if not allows_no_time(timeout):
                raise
            try:
                self.lookup(key, TREEOBJ).get(ROUND_TRIP)
            except (FluxError, TimeoutError):
                raise late from None
        return rpc.get(ROUND_TRIP)

    # -- writing

    def transaction(self) -> Transaction:
        """Return a new transaction, whose ``commit()`` applies all of its changes atomically."""
        return Transaction(self.flux, self.namespace)

    def put(self, key: str, value: bytes | str, *, sync: bool = False) -> Root:
        """Set a value, and wait for the commit."""
        return self.transaction().put(key, value).commit(SYNC if sync else 0)

    def put_json(self, key: str, value: object) -> Root:
        """Encode a value as compact JSON, and set the key to it."""
        return self.transaction().put_json(key, value).commit()

    def append(self, key: str, value: bytes | str) -> Root:
        """Append data to a value."""
        return self.transaction().append(key, value).commit()

    def unlink(self, key: str) -> Root:
        """Remove a key and everything below it."""
        return self.transaction().unlink(key).commit()

    def mkdir(self, key: str) -> Root:
        """Create an empty directory."""
        return self.transaction().mkdir(key).commit()

    def symlink(self, key: str, target: str, namespace: str | None = None) -> Root:
        """Create a symlink."""
        return self.transaction().symlink(key, target, namespace).commit()

    def sync(self) -> Root:
        """Wait until all commits that were made before this call are on disk."""
        return self.transaction().commit(SYNC)

    # -- as a mapping

    def __getitem__(self, key: str) -> bytes:
        return self.get(key)

    def __setitem__(self, key: str, value: bytes | str) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        self.unlink(key)

    def __contains__(self, key: str) -> bool:
        return self.exists(key)

    def __iter__(self) -> Iterator[str]:
        return iter(self.ls())

    # -- roots and namespaces

    def root(self) -> Root:
        """The current root."""
        answer = self.getroot()
        return Root(answer["rootref"], answer["rootseq"])

    def getroot(self) -> dict[str, Any]:
        """Return the response to `kvs.getroot`, with owner, rootseq, rootref, flags and namespace."""
        return self.flux.rpc("kvs.getroot", {"namespace": self.namespace, "flags": 0}).get()

    def wait_version(self, sequence: int, timeout: Timeout | None = None) -> Root:
        """Wait until the root has at least this sequence number."""
        request = {"rootseq": sequence, "namespace": self.namespace}
        try:
            answer = self.flux.rpc("kvs.wait-version", request).get(timeout)
        except TimeoutError as late:
            if not allows_no_time(timeout):
                raise
            try:
                answer = self.flux.rpc("kvs.getroot", {"namespace": self.namespace, "flags": 0}).get(ROUND_TRIP)
            except (FluxError, TimeoutError):
                raise late from None
            if answer["rootseq"] < sequence:
                raise
        return Root(answer["rootref"], answer["rootseq"])

    def create_namespace(self, name: str, *, owner: int = _UNKNOWN, rootref: str | None = None) -> None:
        """Create a namespace, empty unless ``rootref`` is given. Raises FluxError if it exists."""
        if rootref is None:
            hash_name = str(self.flux.rpc("attr.get", {"name": "content.hash"}).get()["value"])
            rootref = blobref_of(hash_name, treeobj.directory().encode())
        # flux-core sends user ids as signed numbers.
        signed = owner - (1 << 32) if owner >= 1 << 31 else owner
        request = {"namespace": name, "rootref": rootref, "owner": signed, "flags": 0}
        self.flux.rpc("kvs.namespace-create", request, nodeid=0).get()

    def remove_namespace(self, name: str) -> None:
        """Remove a namespace if it exists. The primary namespace cannot be removed."""
        self.flux.rpc("kvs.namespace-remove", {"namespace": name}, nodeid=0).get()

    def namespaces(self) -> list[dict[str, Any]]:
        """Return a dict with namespace, owner and flags for each namespace."""
        found: list[dict[str, Any]] = self.flux.rpc("kvs.namespace-list").get()["namespaces"]
        return found


class Transaction:
    """Changes that are made together, or not at all. Each method adds a change and returns the transaction."""

    def __init__(self, flux: Connection, namespace: str) -> None:
        self._flux = flux
        self._namespace = namespace
        self._ops: list[bytes] = []

    def __len__(self) -> int:
        return len(self._ops)

    def put(self, key: str, value: bytes | str) -> Transaction:
        """Set a value."""
        data = _encode(value)
        ref = self._store(data) if len(data) >= _LARGE else None
        return self.put_entry(key, treeobj.val(data) if ref is None else treeobj.valref([ref]))

    def _store(self, data: bytes) -> str | None:
        """Store a blob, and return its blobref; None if we may not, because we do not own the instance."""
        try:
            digest = self._flux.rpc("content.store", data).get_bytes()
        except FluxError as error:
            if error.errnum != errno.EPERM:
                raise
            return None
        return encode_blobref(next(name for name, size in DIGEST_SIZES.items() if size == len(digest)), digest)

    def put_json(self, key: str, value: object) -> Transaction:
        """Encode a value as compact JSON, and set the key to it."""
        return self.put(key, compact(value))

    def put_entry(self, key: str, entry: TreeObject) -> Transaction:
        """Set a key to a tree object."""
        # Encode values directly: the JSON encoder is slow for large ones.
        return self._add(key, entry.encode() if entry.type == treeobj.VAL else _json(entry.json()))

    def append(self, key: str, value: bytes | str) -> Transaction:
        """Append data to a value."""
        return self._add(key, treeobj.val(_encode(value)).encode(), _APPEND)

    def mkdir(self, key: str) -> Transaction:
        """Make an empty directory; it replaces an existing entry."""
        return self.put_entry(key, treeobj.directory())

    def symlink(self, key: str, target: str, namespace: str | None = None) -> Transaction:
        """Make a symlink to a target."""
        return self.put_entry(key, treeobj.symlink(target, namespace))

    def unlink(self, key: str) -> Transaction:
        """Remove a key and everything below it."""
        return self._add(key, b"null")

    def _add(self, key: str, dirent: bytes, flags: int = 0) -> Transaction:
        if not key:
            raise FluxError(errno.EINVAL)
        self._ops.append(b'{"key":%b,"flags":%d,"dirent":%b}' % (_json(key), flags, dirent))
        return self

    def begin(self, flags: int = 0) -> Rpc:
        """Send the changes without waiting; the answer is ``{rootref, rootseq}``."""
        head = b'{"namespace":%b,"flags":%d,"ops":[' % (_json(self._namespace), flags)
        return self._flux.rpc("kvs.commit", b"".join([head, b",".join(self._ops), b"]}\0"]))

    def commit(self, flags: int = 0) -> Root:
        """Make the changes. Returns the root that contains them."""
        answer = self.begin(flags).get()
        return Root(answer["rootref"], answer["rootseq"])


def value_of(answer: dict[str, Any]) -> TreeObject:
    """The tree object in the answer to a lookup. Raises ProtocolError."""
    return decode_treeobj(answer.get("val"))


def _json(value: object) -> bytes:
    return compact(value).encode("utf-8", "surrogatepass")


def _encode(value: bytes | str) -> bytes:
    if not isinstance(value, (str, bytes, bytearray, memoryview)):
        raise TypeError(f"{value!r}: expected str or bytes; use put_json() for other values")
    return value.encode("utf-8", "surrogateescape") if isinstance(value, str) else value


def _additions(key: str, values: Generator[bytes, None, None]) -> Generator[bytes, None, None]:
    """Yield what each value adds to the previous one. Raises FluxError if it replaces that one."""
    previous = b""
    try:
        for value in values:
            if not value.startswith(previous):
                raise FluxError(errno.EINVAL, f"{key} is watched with append=True, but was overwritten")
            yield value[len(previous) :]
            previous = value
    finally:
        values.close()
