"""The key-value store of an instance (RFC 11), with methods for the services of rank 0.

The path of a commit
--------------------

A namespace is a root: the reference of a directory from which everything else can be reached. Directories and values
are immutable blobs in the content store. So a change creates a new blob for every directory on the path from the
changed key to the root, and a new root. Readers keep using their root, and are not disturbed by changes.

A service in a busy instance commits hundreds of times a second, mostly to neighbouring keys (the event logs of jobs).
Hashing each directory for each commit would be most of the work. So we collect all commits of one round of the
reactor. (flux-core delays commits with a timer, but this delays all clients. Changes could also be kept outside of
the tree, but then each read would have to search both places.) The steps are:

1. ``commit`` and ``append`` only queue changes. ``submit`` preserves their order within a namespace.
2. At the end of the round, ``settle`` processes the queue. Consecutive transactions are merged into one new root,
   unless they have the flags NO_MERGE or SYNC (RFC 11). If one of them has an error, each is processed separately, so
   that only the wrong one fails.
3. ``Change`` opens a directory at the first change in it, and hashes it once at the end (see directory.py).
4. The new root is published (``kvs.namespace-NAME-setroot``), the commits are answered, clients that wait for a
   version are answered, and watchers check the new root, in this order.

What must stay true: every read calls ``settle`` first, so no client ever sees a root that is older than its own
answered or queued commits; the roots of a namespace are created in the order of submission; callbacks may commit
again, which only queues the change.

Checkpoints make changes durable: a checkpoint is a root that is written to the file of the content store. A commit
with SYNC writes one before it is answered. Otherwise, checkpoints are written at the end, and every
``kvs.checkpoint-period`` if that is configured.
"""

from __future__ import annotations

import builtins
import errno
import json
import os
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.kvs.namespace import (
    PRIMARY,
    Namespace,
    check_newest,
    choose_checkpoint,
    encode_checkpoint,
)
from pytest_flux.embedded.broker.kvs.transaction import APPEND, SYNC, Change, Op, Statistics, Transaction
from pytest_flux.embedded.broker.kvs.tree import READDIR, Credentials, Lookup, Tree
from pytest_flux.embedded.broker.kvs.watch import Watch
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import decode_blobref
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.json_value import compact
from pytest_flux.protocol.message import ROLE_OWNER, encode_json
from pytest_flux.protocol.stdlog import LOG_ERR
from pytest_flux.protocol.treeobj import TreeObject, normalize_key

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.kvs.content_store import ContentStore
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor


Publish = Callable[[str, bytes], None]
Json = Any

# Limits for appending. The broker's services often append small pieces to event logs and output. Each piece costs a
# commit and a blob, so many small pieces are expensive.
#
# The share of time that may be spent on appending. Below this share, each piece is appended immediately, for example
# to event logs. Above it, pieces are collected into fewer, larger parts, for example when programs write much output.
_SHARE = 0.4
_LONGEST_WAIT = 0.05
# Each reader loads all parts of the value. Therefore wait this many seconds for each existing part, to combine
# appends. Wait at most as long as flux-core's shells do.
_WAIT_PER_PART = 0.0005
_LONGEST_WAIT_OF_LONG = 1.0
# Append immediately when this many bytes have been collected.
_LARGEST_PART = 1 << 20

_ROLLBACK_ADVICE = (
    "to inspect an older checkpoint in a copy, use flux-start --broker=embedded --recovery=STATEDIR; "
    "to return to it permanently, add --recovery-in-place --recovery-rollback"
)
# Seconds until the next attempt to write a checkpoint, for example while the disk is full.
_PRESERVE_AGAIN = 1.0


class Appending:
    """Collects appended data, and calls ``settle`` to commit the data. ``settle`` gets the data from ``take``.

    All data that is appended to a key in one round becomes one part of its value. The data for all keys is written in
    one commit.
    """

    def __init__(self, reactor: Reactor, settle: Callable[[], None]) -> None:
        self._reactor = reactor
        self._settle = settle
        self._gathered: dict[str, dict[str, list[bytes]]] = {}
        self._size = 0
        self._parts: dict[str, int] = {}
        self._timer: Timer | None = None
        self._earliest = 0.0

    def add(self, namespace: str, key: str, data: bytes) -> None:
        """Queue data that is to be appended to a value."""
        self._gathered.setdefault(namespace, {}).setdefault(key, []).append(data)
        self._size += len(data)
        now = self._reactor.monotonic
        if self._timer is None:
            wait = max(0.0, self._earliest - now())
            parts = self._parts.get(namespace, 0)
            if parts > _LONGEST_WAIT / _WAIT_PER_PART:
                wait = max(wait, min(parts * _WAIT_PER_PART, _LONGEST_WAIT_OF_LONG))
            self._timer = self._reactor.batch(wait, self._due)
        elif self._size > _LARGEST_PART and self._timer.when > now():
            self._timer.cancel()
            self._timer = self._reactor.batch(0.0, self._due)

    def _due(self) -> None:
        self._timer = None
        started = self._reactor.monotonic()
        self._settle()
        spent = self._reactor.monotonic() - started
        self._earliest = started + spent + min(spent / _SHARE, _LONGEST_WAIT)

    def take(self) -> Iterator[tuple[str, list[tuple[str, bytes]]]]:
        """Return and forget the collected data: for each namespace, the keys with their bytes."""
        if not self._gathered:
            return
        gathered, self._gathered, self._size = self._gathered, {}, 0
        for namespace, values in gathered.items():
            if namespace != PRIMARY:
                self._parts[namespace] = self._parts.get(namespace, 0) + 1
            yield namespace, [(key, b"".join(parts)) for key, parts in values.items()]

    def forget(self, namespace: str) -> None:
        """Drop the data of a namespace that is being removed."""
        self._parts.pop(namespace, None)


class Kvs:
    """All namespaces. ``publish`` sends a private event, ``report_error`` logs an error.

    ``before_reading`` is called before each read, because the job manager may have held back changes until then.

    ``baseline`` is a root that needs no checkpoint: in recovery in place, the state before the user's first change.

    Unless ``may_roll_back`` is set, the KVS does not open if its newest checkpoint is damaged, as in flux-core.

    Errors are FluxError: ENOENT, EISDIR, ENOTDIR, ENOTSUP and so on, as in flux-core.
    """

    def __init__(
        self,
        reactor: Reactor,
        content: ContentStore,
        publish: Publish,
        report_error: Callable[[str], None],
        owner: int | None = None,
    ) -> None:
        self.content = content
        self.tree = Tree(content)
        self.owner = os.getuid() if owner is None else owner
        self.credentials = Credentials(self.owner, ROLE_OWNER)
        self.counts = Statistics()
        self.baseline: str | None = None
        self.may_roll_back = False
        self.merges = True
        """Whether consecutive transactions may become one root."""
        self.before_reading: Callable[[], None] = lambda: None
        self._reactor = reactor
        self._publish = publish
        self._report_error = report_error
        self._names = count()
        self._namespaces: dict[str, Namespace] = {}
        self._expected: dict[str, Callable[[], None]] = {}
        self._linked: dict[str, None] = {}
        self._unborn: dict[str, list[Watch]] = {}
        self._appending = Appending(reactor, self._write)
        self._is_scheduled = False
        self._changes: deque[tuple[Namespace, str, int, dict[str, None]]] = deque()
        self._checkpointed: tuple[str, int] | None = None
        self._timer: Timer | None = None
        self._preserve_timer: Timer | None = None
        self._is_counted = False

    # -- namespaces

    def _all(self) -> dict[str, Namespace]:
        """The namespaces. The first call reads the root of the primary namespace from the newest checkpoint."""
        if not self._namespaces:
            ref, sequence = self._last_checkpoint()
            self._namespaces[PRIMARY] = Namespace(PRIMARY, self.owner, ref, sequence)
        return self._namespaces

    def namespaces(self) -> builtins.list[Namespace]:
        """All namespaces. Those that were only announced with `expect_namespace` are created now."""
        for name in builtins.list(self._expected):
            self.namespace(name)
        return builtins.list(self._all().values())

    def namespace(self, name: str, credentials: Credentials | None = None) -> Namespace:
        """The namespace with this name. If it was only announced with `expect_namespace`, it is created now.

        FluxError ENOTSUP if it does not exist, EPERM if it belongs to somebody else.
        """
        make = self._expected.pop(name, None)
        if make is not None:
            make()
        found = self._all().get(name)
        if found is None:
            raise FluxError(errno.ENOTSUP)
        if credentials is not None:
            credentials.check(found.owner)
        return found

    def expect_namespace(self, name: str, make: Callable[[], None] | None, *, is_linked: bool = False) -> None:
        """Announce a namespace: ``make`` creates it at the first access. None cancels the announcement.

        Set ``is_linked`` if ``make`` also creates a link to the new namespace in another namespace. Then ``make`` is
        called before the next read of any namespace, so that readers find the link.
        """
        self._linked.pop(name, None)
        if make is None:
            self._expected.pop(name, None)
            return
        self._expected[name] = make
        if is_linked:
            self._linked[name] = None
        if name in self._unborn:
            self.namespace(name)

    def create_namespace(
        self, name: str, *, owner: int | None = None, rootref: str | None = None, flags: int = 0
    ) -> None:
        """Create a namespace, empty or with the root ``rootref``, and notify watchers. Raises FluxError EEXIST."""
        if name in self._all():
            raise FluxError(errno.EEXIST)
        if rootref is None:
            ref = self.tree.store_directory(treeobj.directory())
        else:
            ref = rootref
            self.tree.keep(ref)
        created = Namespace(name, self.owner if owner is None else owner, ref, flags=flags)
        self._namespaces[name] = created
        self._event(created, "created", rootseq=0, rootref=ref, owner=created.owner)
        for watch in self._unborn.pop(name, []):
            self.add_watch(name, watch)

    def remove_namespace(self, name: str) -> None:
        """Remove a namespace. Requests that watch it, or wait for a version of it, fail with ENOTSUP.

        It is no error if the namespace does not exist. FluxError ENOTSUP for "primary".
        """
        self._write()
        self._appending.forget(name)
        if name == PRIMARY:
            raise FluxError(errno.ENOTSUP)
        removed = self._all().pop(name, None)
        if removed is None:
            return
        self._event(removed, "removed")
        for waiter in builtins.list(removed.waiters):
            self._reactor.call(waiter.done, FluxError(errno.ENOTSUP))
        for watch in removed.watchers.all():
            self._reactor.call(watch.fail, FluxError(errno.ENOTSUP))

    def _event(self, namespace: Namespace, what: str, **members: object) -> None:
        payload = encode_json({"namespace": namespace.name, **members})
        self._publish(f"kvs.namespace-{namespace.name}-{what}", payload)

    # -- writing

    def commit(
        self,
        ops: Sequence[Op],
        *,
        namespace: str = PRIMARY,
        flags: int = 0,
        done: Callable[[FluxError | None], None] | None = None,
    ) -> None:
        """Carry out ``ops`` in one transaction, at the end of this round of the reactor.

        Then ``done`` is called with None or the error. FluxError ENOTSUP if there is no such namespace.
        """

        def tell(error: FluxError | None, ref: str, sequence: int) -> None:
            if done is not None:
                done(error)

        self.submit(namespace, Transaction(self._next_name(), builtins.list(ops), flags, tell))

    def put(self, key: str, value: bytes | str, *, namespace: str = PRIMARY) -> None:
        """Set one value."""
        self.commit([put_op(key, value)], namespace=namespace)

    def put_json(self, key: str, value: object, *, namespace: str = PRIMARY) -> None:
        """Set one value, as compact JSON."""
        self.put(key, compact(value), namespace=namespace)

    def append(self, key: str, value: bytes | str, *, namespace: str = PRIMARY) -> None:
        """Append data to a value, efficiently: see :class:`Appending`."""
        self._appending.add(namespace, key, value.encode() if isinstance(value, str) else value)

    def graft(self, namespace: str, key: str, done: Callable[[FluxError | None], None] | None = None) -> None:
        """Make the present root of ``namespace`` a directory in the primary namespace."""
        self._write()
        try:
            ref = self.namespace(namespace).ref
        except FluxError as error:
            # The namespace was removed, or the KVS module was reloaded.
            if done is not None:
                self._reactor.call_soon(partial(done, error))
            return
        self.commit([Op(key, treeobj.dirref(ref))], done=done)

    def _next_name(self) -> str:
        return f"broker.0.{next(self._names)}"

    def submit(self, namespace: str, transaction: Transaction) -> None:
        """Queue a transaction, behind earlier appends. FluxError ENOTSUP if there is no such namespace."""
        self._queue_appended()
        self._queue(namespace, transaction)

    def _queue(self, namespace: str, transaction: Transaction) -> None:
        self.namespace(namespace).queue.append(transaction)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._reactor.call_soon(self._end_round)

    def _queue_appended(self) -> None:
        for namespace, values in self._appending.take():
            ops = [Op(key, treeobj.val(value), APPEND) for key, value in values]
            try:
                self._queue(namespace, Transaction(self._next_name(), ops))
            except FluxError:
                # The namespace was removed, together with the value to which the data belongs.
                continue

    def _end_round(self) -> None:
        self._is_scheduled = False
        self._do_queued()

    def settle(self) -> None:
        """Apply all changes that were held back, queued or appended. Call this before reading."""
        while self._linked:
            self.namespace(self._linked.popitem()[0])
        self.before_reading()
        self._write()

    def _write(self) -> None:
        """Apply all changes that were queued or appended."""
        self._queue_appended()
        self._do_queued()

    def _do_queued(self) -> None:
        # Begin with the newest namespace, and end with the primary one. Clients that follow a job then get the rest
        # of its output before the event that the job has finished.
        for namespace in reversed(builtins.list(self._namespaces.values())):
            # Remove transactions from the queue before processing them: their callbacks may commit, which calls this
            # method again.
            while namespace.queue:
                self._do(namespace, namespace.take_mergeable() if self.merges else [namespace.queue.pop(0)])

    def _do(self, namespace: Namespace, transactions: builtins.list[Transaction]) -> None:
        """Create one new root from all these transactions. If any of them fails, process each one separately."""
        try:
            ref = self._changed(namespace, transactions)
        except FluxError as error:
            if len(transactions) > 1:
                for transaction in transactions:
                    self._do(namespace, [transaction])
                return
            self._event(namespace, "error", names=[transactions[0].name], errnum=error.errnum)
            if transactions[0].done is not None:
                self._reactor.call(transactions[0].done, error, "", 0)
            return
        self._advance(namespace, ref, transactions)

    def _changed(self, namespace: Namespace, transactions: builtins.list[Transaction]) -> str:
        is_sync = bool(transactions[0].flags & SYNC)
        if is_sync and namespace.name != PRIMARY:
            raise FluxError(errno.EINVAL)
        ref, change = namespace.ref, None
        for transaction in transactions:
            self.counts.add(len(transaction.ops))
        if any(transaction.ops for transaction in transactions):
            change = Change(self.tree, ref, namespace.name)
            for transaction in transactions:
                for op in transaction.ops:
                    change.apply(op)
            ref = change.finish()
        if is_sync:
            self._put_checkpoint(ref, namespace.sequence + 1)
        if change is not None:
            change.succeed()
        return ref

    def _advance(self, namespace: Namespace, ref: str, transactions: builtins.list[Transaction]) -> None:
        namespace.ref = ref
        namespace.sequence = sequence = namespace.sequence + 1
        keys = {normalize_key(op.key): None for transaction in transactions for op in transaction.ops}
        self._event(
            namespace,
            "setroot",
            rootseq=sequence,
            rootref=ref,
            names=[transaction.name for transaction in transactions],
            keys=keys,
            owner=namespace.owner,
        )
        for transaction in transactions:
            if transaction.done is not None:
                self._reactor.call(transaction.done, None, ref, sequence)
        for waiter in namespace.take_ready():
            self._reactor.call(waiter.done, None)
        self._changes.append((namespace, ref, sequence, keys))
        if len(self._changes) == 1:
            self._notify()

    # -- reading

    def lookup_in(self, root: str, credentials: Credentials) -> Lookup:
        """Read below the directory with the blobref ``root``. Links may lead into other namespaces."""
        return Lookup(self.tree, root, lambda name: self.namespace(name, credentials).ref)

    def entry(self, key: str, flags: int = 0, *, namespace: str = PRIMARY) -> TreeObject | None:
        """The entry at ``key``, after all changes made so far; None if it does not exist."""
        self.settle()
        return self.lookup_in(self.namespace(namespace).ref, self.credentials).find(key, flags)

    def lookup(self, key: str, namespace: str = PRIMARY) -> bytes:
        """The value of a key. FluxError ENOENT if it does not exist."""
        found = self.entry(key, namespace=namespace)
        if found is None:
            raise FluxError(errno.ENOENT)
        return found.value()

    def lookup_json(self, key: str, namespace: str = PRIMARY) -> Json:
        """The value of a key, decoded from JSON. Raises FluxError ENOENT, ValueError."""
        try:
            return json.loads(self.lookup(key, namespace))
        except RecursionError:
            raise ValueError(f"{key}: nested too deeply") from None

    def list(self, key: str, namespace: str = PRIMARY) -> dict[str, TreeObject]:
        """The entries of a directory; empty if the directory does not exist."""
        found = self.entry(key, READDIR, namespace=namespace)
        return {} if found is None else dict(found.data)

    # -- watching

    @property
    def is_watched(self) -> bool:
        """Whether each change must be committed immediately, instead of combining several changes.

        True while clients wait for changes, or if ``kvs.gc-threshold`` is set, because this threshold counts commits.
        """
        return self._is_counted or any(each.watchers or each.waiters for each in self._namespaces.values())

    def add_watch(self, namespace: str, watch: Watch) -> None:
        """Register a watcher, and pass it the current value. This may already end the watch."""
        self.settle()
        try:
            found = self.namespace(namespace, watch.credentials)
        except FluxError as error:
            if watch.waits and namespace not in self._all():
                self._unborn.setdefault(namespace, []).append(watch)
            else:
                watch.fail(error)
            return
        found.watchers.add(watch)
        # settle() may have caused changes that the job manager held back, because there was no watcher yet. Get these
        # changes now.
        self.before_reading()
        self._show(found, watch, found.ref, found.sequence)

    def resume_watch(self, namespace: str, watch: Watch) -> None:
        """Resume a paused watcher, unless its namespace was removed."""
        found = self._namespaces.get(namespace)
        if found is not None:
            watch.resume(self.lookup_in(found.ref, watch.credentials), found.owner)
            if watch.finished:
                found.watchers.remove(watch)

    def unwatch(self, namespace: str, watch: Watch) -> None:
        """Forget a watcher."""
        watch.finished = True
        found = self._namespaces.get(namespace)
        if found is not None:
            found.watchers.remove(watch)
        if watch in self._unborn.get(namespace, ()):
            self._unborn[namespace].remove(watch)
            if not self._unborn[namespace]:
                del self._unborn[namespace]

    def _notify(self) -> None:
        """Notify watchers of new roots, in order. Their callbacks may cause further changes."""
        while self._changes:
            namespace, ref, sequence, keys = self._changes[0]
            try:
                for watch in namespace.watchers.of(keys):
                    if not watch.finished and not self._reactor.call(self._show, namespace, watch, ref, sequence):
                        self._reactor.call(watch.fail, FluxError(errno.EIO))
                        namespace.watchers.remove(watch)
            finally:
                self._changes.popleft()

    def _show(self, namespace: Namespace, watch: Watch, ref: str, sequence: int) -> None:
        """Pass a root to a watcher. If this ends the watch, remove it."""
        watch.look(self.lookup_in(ref, watch.credentials), namespace.owner, sequence)
        if watch.finished:
            namespace.watchers.remove(watch)

    # -- checkpoints

    def _last_checkpoint(self) -> tuple[str, int]:
        checkpoints = self.content.checkpoints()
        if not self.may_roll_back and (problem := check_newest(checkpoints, self.tree)):
            raise FluxError(errno.EINVAL, f"{problem}; {_ROLLBACK_ADVICE}")
        empty = self.tree.store_directory(treeobj.directory())
        found = choose_checkpoint(checkpoints, self.tree, self._report_error)
        if found is None:
            return empty, 0
        self._checkpointed = found
        return found

    def _put_checkpoint(self, ref: str, sequence: int) -> None:
        if ref == self.baseline:
            return
        self.baseline = None
        self.content.put_checkpoint(encode_checkpoint(ref, sequence, self._reactor.clock.time()))
        self._checkpointed = ref, sequence

    def preserve(self) -> None:
        """Write a checkpoint that survives if the process is killed. This does nothing for a temporary statedir.

        If the disk is full, go on in memory, as flux-core does, and try again every second, even if content-sqlite is
        removed and loaded again in the meantime. The content store has logged the error.
        """
        is_retry = self._preserve_timer is not None
        self._stop_preserving()
        if self.content.volatile or not (self.content.is_backed or is_retry):
            return
        try:
            primary = self._all()[PRIMARY]
            if primary.ref == self.baseline:
                return
            self.baseline = None
            value = encode_checkpoint(primary.ref, primary.sequence, self._reactor.clock.time())
            self.content.renew_checkpoint(value)
        except FluxError:
            self._preserve_timer = self._reactor.call_later(_PRESERVE_AGAIN, self.preserve)

    def _stop_preserving(self) -> None:
        if self._preserve_timer is not None:
            self._preserve_timer.cancel()
            self._preserve_timer = None

    def checkpoint(self) -> None:
        """Write a checkpoint of the primary namespace, if it has changed since the last one."""
        self.settle()
        if self._namespaces:
            primary = self._namespaces[PRIMARY]
            if self._checkpointed != (primary.ref, primary.sequence):
                self._put_checkpoint(primary.ref, primary.sequence)

    def _try_checkpoint(self) -> bool:
        try:
            self.checkpoint()
        except FluxError as error:
            self._report_error(f"KVS checkpoint: {error.text or error.strerror}")
            return False
        return True

    def configure(self, config: dict[str, Any]) -> None:
        """Apply the table ``kvs`` of a checked configuration. If it sets no checkpoint period, keep the old one."""
        table = config.get("kvs", {})
        threshold = table.get("gc-threshold")
        self._is_counted = isinstance(threshold, int) and threshold > 0
        period = table.get("checkpoint-period")
        if period is not None:
            self.checkpoint_every(parse_duration(period))

    def checkpoint_every(self, seconds: float) -> None:
        """Write a checkpoint every ``seconds``, to limit what a crash can destroy. 0 turns this off."""
        if self._timer is not None:
            if self._timer.period == seconds:
                return
            self._timer.cancel()
        self._timer = self._reactor.clock.call_every(seconds, self._try_checkpoint) if seconds else None

    # -- the module kvs

    def begin(self, rootref: str | None) -> None:
        """Open the primary namespace now: at ``rootref``, or by default at the last checkpoint. Raises FluxError."""
        if rootref is None:
            self._all()
            return
        try:
            decode_blobref(rootref)
        except ProtocolError:
            raise FluxError(errno.EINVAL) from None
        self._namespaces[PRIMARY] = Namespace(PRIMARY, self.owner, rootref, self._last_checkpoint()[1])

    def end(self) -> bool:
        """Write a checkpoint if there is a file for it, and forget all namespaces, because the module is removed.

        Return False if data was lost that should outlast the broker.
        """
        self.settle()
        is_written = not self.content.is_backed or self._try_checkpoint()
        self._stop_preserving()
        gone = FluxError(errno.ENOSYS)
        for namespace in self._namespaces.values():
            for waiter in namespace.waiters:
                waiter.done(gone)
            for watch in namespace.watchers.all():
                watch.fail(gone)
        for unborn in self._unborn.values():
            for watch in unborn:
                watch.fail(gone)
        self._namespaces.clear()
        self._unborn.clear()
        self._checkpointed = None
        return is_written or self.content.volatile

    def close(self) -> bool:
        """Write everything to disk, unless the statedir is temporary. Return whether that succeeded."""
        is_whole = self.content.volatile or not self.content.is_backed or self._try_checkpoint()
        self._stop_preserving()
        return is_whole


def put_op(key: str, value: bytes | str) -> Op:
    """The operation that sets a value."""
    return Op(key, treeobj.val(value.encode() if isinstance(value, str) else value))


def open_kvs(reactor: Reactor, content: ContentStore, router: Router, log: BrokerLog, config: dict[str, Any]) -> Kvs:
    """Create the key-value store of an instance, on rank 0."""

    def report_error(text: str) -> None:
        log.write(LOG_ERR, text, "kvs")

    def publish(topic: str, payload: bytes) -> None:
        router.publish(topic, payload, private=True)

    kvs = Kvs(reactor, content, publish, report_error, router.owner)
    kvs.configure(config)
    return kvs
