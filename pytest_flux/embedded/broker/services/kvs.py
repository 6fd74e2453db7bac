"""`kvs` and `kvs-watch`: the key-value store by request (flux-core's modules/kvs and modules/kvs-watch).

Rank 0 has the store. The other ranks forward requests.
"""

from __future__ import annotations

import errno
import itertools
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.flow import WIDE, Flow
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.kvs.namespace import PRIMARY, Waiter
from pytest_flux.embedded.broker.kvs.transaction import SYNC, Op, Transaction, decode_op, steps_of
from pytest_flux.embedded.broker.kvs.tree import TREEOBJ, Credentials
from pytest_flux.embedded.broker.kvs.watch import Watch, check_flags
from pytest_flux.embedded.pedantic.ignored import check_overwrite
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.limits import MAX_STEPS, Budget, check_limit
from pytest_flux.protocol.message import FLAG_UPSTREAM, USERID_UNKNOWN, Message
from pytest_flux.protocol.treeobj import DIR, DIRREF, VAL, TreeObject, decode_treeobj

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.kvs import Kvs


def credentials_of(request: Request) -> Credentials:
    """The user id and the roles of a request's sender."""
    return Credentials(request.message.userid, request.message.rolemask)


def encode_value(value: TreeObject) -> bytes:
    """Encode the payload ``{val: tree object}``."""
    return b'{"val":%b}\0' % value.encode()


class KvsService(Service):
    """The service `kvs` on rank 0."""

    name = "kvs"

    def __init__(self, router: Router, log: BrokerLog, kvs: Kvs) -> None:
        super().__init__(router, log)
        self._kvs = kvs
        self._names = itertools.count()
        self._waiters: dict[Request, tuple[str, Waiter]] = {}

    # -- reading

    @method("lookup", roles=ALL)
    def lookup(self, request: Request) -> bytes:
        """``{key, flags, namespace?, rootdir?, rootseq?, large?}`` → ``{val}``.

        ``large`` is our extension, which flux-core ignores. If a value has more than ``large`` bytes, the instance
        owner gets its blobrefs instead of its data.
        """
        value, _, ref = self._look_up(request)
        if value is None:
            raise FluxError(errno.ENOENT)
        if value.type == DIRREF:
            # This is a snapshot, which the client may still read after later commits.
            self._kvs.content.keep_held()
        large = request.field("large", int, 0)
        if large and value.type == VAL and value.size > large and request.is_owner:
            key, flags = request.field("key", str), request.field("flags", int)
            value = self._kvs.lookup_in(ref, credentials_of(request)).find(key, flags | TREEOBJ) or value
        return encode_value(value)

    @method("lookup-plus", roles=ALL)
    def lookup_plus(self, request: Request) -> Answer | bytes:
        """As ``lookup`` → ``{val, rootseq, rootref}``, or ``{errno, rootseq, rootref}`` if the key does not exist."""
        value, sequence, ref = self._look_up(request)
        if value is None:
            return {"errno": errno.ENOENT, "rootseq": sequence, "rootref": ref}
        return b'{"val":%b,"rootseq":%d,"rootref":"%b"}\0' % (value.encode(), sequence, ref.encode())

    def _look_up(self, request: Request) -> tuple[TreeObject | None, int, str]:
        key, flags = request.field("key", str), request.field("flags", int)
        name = request.field("namespace", str, None)
        rootdir = request.json().get("rootdir")
        sequence = request.field("rootseq", int, -1)
        credentials = credentials_of(request)
        if rootdir is not None:
            ref = _root_of(rootdir)
        elif name is None:
            raise ProtocolError("neither 'namespace' nor 'rootdir'", request.topic)
        else:
            self._kvs.settle()
            namespace = self._kvs.namespace(name, credentials)
            ref, sequence = namespace.ref, namespace.sequence
        return self._kvs.lookup_in(ref, credentials).find(key, flags), sequence, ref

    def _exists(self, key: str) -> bool:
        self._kvs.settle()
        primary = self._kvs.namespace(PRIMARY, self._kvs.credentials)
        return self._kvs.lookup_in(primary.ref, self._kvs.credentials).find(key, TREEOBJ) is not None

    @method("getroot", roles=ALL)
    def getroot(self, request: Request) -> Answer:
        """``{namespace}`` → ``{owner, rootseq, rootref, flags, namespace}``."""
        name = request.field("namespace", str)
        self._kvs.settle()
        namespace = self._kvs.namespace(name, credentials_of(request))
        # Keep all directories of this root, because the client may still read them after later commits.
        self._kvs.content.keep_held()
        return {
            "owner": namespace.owner,
            "rootseq": namespace.sequence,
            "rootref": namespace.ref,
            "flags": namespace.flags,
            "namespace": name,
        }

    @method("wait-version", roles=ALL, waits=True)
    def wait_version(self, request: Request) -> Answer | Later:
        """``{rootseq, namespace}`` → ``{rootseq, rootref}`` when the namespace has reached this version."""
        sequence, name = request.field("rootseq", int), request.field("namespace", str)
        self._kvs.settle()
        namespace = self._kvs.namespace(name, credentials_of(request))

        def done(error: FluxError | None) -> None:
            self._waiters.pop(request, None)
            self.release(request)
            if error is not None:
                request.error(error.errnum, error.text)
            else:
                request.respond({"rootseq": namespace.sequence, "rootref": namespace.ref})

        if namespace.sequence >= sequence:
            done(None)
            return LATER
        waiter = Waiter(sequence, done)
        namespace.waiters[waiter] = None
        self._waiters[request] = name, waiter
        self._kvs.before_reading()
        return self.hold(request)

    def abandoned(self, request: Request) -> None:
        """Stop waiting for a version, because the client has disconnected."""
        name, waiter = self._waiters.pop(request)
        self._kvs.namespace(name).waiters.pop(waiter, None)

    # -- writing

    @method("commit", roles=ALL)
    def commit(self, request: Request) -> Later:
        """``{namespace, flags, ops: [{key, flags, dirent}]}`` → ``{rootref, rootseq}``."""
        name, flags = request.field("namespace", str), request.field("flags", int)
        values = request.json().get("ops")
        if values is None:
            raise ProtocolError("'ops' is missing", request.topic)
        # As flux-core does, treat anything but a list as an empty list.
        values = values if isinstance(values, list) else []
        ops, steps = [], Budget("steps of a transaction", MAX_STEPS)
        # Each operation takes at least one step. So refuse too many operations before decoding them.
        check_limit("steps of a transaction", len(values), MAX_STEPS)
        for value in values:
            ops.append(decode_op(value))
            steps.spend(steps_of(ops[-1]))
            if ops[-1].key.startswith("job.") and ops[-1].entry is not None and not ops[-1].flags:
                check_overwrite(ops[-1].key, self._exists)
        if not request.is_owner:
            for op in ops:
                _check_guest(op)
        self._kvs.namespace(name, credentials_of(request))
        if flags & SYNC:
            self._kvs.content.check_recovery()

        def done(error: FluxError | None, ref: str, sequence: int) -> None:
            if error is not None:
                request.error(error.errnum, error.text)
            else:
                request.respond(b'{"rootref":"%b","rootseq":%d}\0' % (ref.encode(), sequence))

        transaction = Transaction(f"transaction_req.{self.router.rank}.{next(self._names)}", ops, flags, done)
        self._kvs.submit(name, transaction)
        return LATER

    # -- namespaces

    @method("namespace-create")
    def namespace_create(self, request: Request) -> Answer:
        """``{namespace, rootref, owner, flags}`` → empty. An ``owner`` of -1 means the instance owner."""
        name, rootref = request.field("namespace", str), request.field("rootref", str)
        owner, flags = request.field("owner", int), request.field("flags", int)
        unknown = owner in (-1, USERID_UNKNOWN)
        self._kvs.create_namespace(name, owner=None if unknown else owner, rootref=rootref, flags=flags)
        return None

    @method("namespace-remove")
    def namespace_remove(self, request: Request) -> Answer:
        """``{namespace}`` → empty."""
        self._kvs.remove_namespace(request.field("namespace", str))
        return None

    @method("namespace-list")
    def namespace_list(self, request: Request) -> Answer:
        """→ ``{namespaces: [{namespace, owner, flags}]}``."""
        found = self._kvs.namespaces()
        return {"namespaces": [{"namespace": each.name, "owner": each.owner, "flags": each.flags} for each in found]}

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ statistics with flux-core's members. Those that make no sense here are 0."""
        none: dict[str, Any] = {"count": 0, "min": 0, "mean": 0.0, "stddev": 0.0, "max": 0}
        content = self._kvs.content
        return {
            "cache": {
                "obj size total (MiB)": (content.clean.size + content.dirty_bytes) / (1 << 20),
                "obj size (KiB)": {**none, "count": len(content.clean) + len(content.dirty)},
                "#obj dirty": 0,
                "#obj incomplete": 0,
                "#faults": self._kvs.tree.faults,
            },
            "namespace": {
                each.name: {
                    "#versionwaiters": len(each.waiters),
                    "#no-op stores": 0,
                    "#transactions": len(each.queue),
                    "#readytransactions": len(each.queue),
                    "store revision": each.sequence,
                }
                for each in self._kvs.namespaces()
            },
            "transaction-opcount": {"commit": self._kvs.counts.json()},
            "pending_requests": len(self.held),
        }


def _root_of(rootdir: object) -> str:
    try:
        entry = decode_treeobj(rootdir)
    except ProtocolError as error:
        raise FluxError(errno.EINVAL, str(error)) from None
    if entry.type != DIRREF:
        raise FluxError(errno.EINVAL)
    ref: str = entry.data[0]
    return ref


def _check_guest(op: Op) -> None:
    """Guests may store values, but not references, because these could lead to data of other users."""
    entry = op.entry
    if entry is None or entry.type == VAL or (entry.type == DIR and not entry.data):
        return
    what = "non-empty dir" if entry.type == DIR else entry.type
    raise FluxError(errno.EPERM, f"guests may not commit {what} objects")


class KvsWatchService(Service):
    """The service `kvs-watch` on rank 0."""

    name = "kvs-watch"

    def __init__(self, router: Router, log: BrokerLog, kvs: Kvs) -> None:
        super().__init__(router, log)
        self._kvs = kvs
        self._watches: dict[Request, tuple[str, Watch, Flow]] = {}

    @method("lookup", roles=ALL, waits=True)
    def lookup(self, request: Request) -> Later:
        """``{namespace, key, flags}`` → ``{val}``. With some flags, again after each change."""
        namespace, key = request.field("namespace", str), request.field("key", str)
        flags = request.field("flags", int)
        check_flags(flags, is_streaming=request.message.is_streaming)

        def tell(value: TreeObject | None) -> None:
            if value is None:
                request.respond()
            else:
                flow.send(encode_value(value))

        def end(error: FluxError | None) -> None:
            self._watches.pop(request, None)
            self.release(request)
            if error is not None:
                request.error(error.errnum, error.text)

        flow = Flow(request, lambda: self._kvs.resume_watch(namespace, watch), WIDE)
        watch = Watch(key, flags, credentials_of(request), tell, end, is_open=lambda: flow.is_open)
        self._watches[request] = namespace, watch, flow
        self.hold(request)
        self._kvs.add_watch(namespace, watch)
        return LATER

    @method("cancel", roles=ALL)
    def cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the watch with this tag."""
        return super().cancel(request)

    @method("credit")
    def credit(self, request: Request) -> Answer:
        """``{matchtag, size}``: the client of this request has read ``size`` bytes. There is no response."""
        for _, _, flow in list(self._watches.values()):
            flow.credit(request)
        return None

    def abandoned(self, request: Request) -> None:
        """Remove the watcher of a client that has disconnected or cancelled its request."""
        namespace, watch, _ = self._watches.pop(request)
        self._kvs.unwatch(namespace, watch)

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ the number of watchers in each namespace, including those of other services."""
        known = {each.name: each for each in self._kvs.namespaces()}
        counts = {name: len(each.watchers) for name, each in known.items() if each.watchers}
        for name, _, _ in self._watches.values():
            if name not in known:
                # The watch is waiting for this namespace to be created.
                counts[name] = counts.get(name, 0) + 1
        namespaces = {}
        for name, count in counts.items():
            owner, sequence, ref = -1, -1, "(null)"
            if name in known:
                owner, sequence, ref = known[name].owner, known[name].sequence, known[name].ref
            namespaces[name] = {"owner": owner, "rootseq": sequence, "rootref": ref, "watchers": count}
        return {"watchers": sum(counts.values()), "namespace-count": len(namespaces), "namespaces": namespaces}


class RelayService(Service):
    """Forwards requests towards rank 0, even if they are addressed to this rank.

    flux-core caches the KVS on every rank, to reduce network traffic. Embedded brokers need no such cache: they run
    on one machine, where forwarding is fast. Without a cache, clients never read old data. Notices about disconnected
    clients are forwarded, too.
    """

    own = frozenset(("ping", "rusage", "debug", "config-reload", "stats-clear"))
    """The methods that are answered on this rank."""

    def receive(self, message: Message) -> None:
        """Answer a request on this rank, or forward it."""
        if (message.topic or "").partition(".")[2] in self.own:
            super().receive(message)
            return
        message.aux1 = self.router.rank
        message.flags |= FLAG_UPSTREAM
        self.router.request(message)


class KvsRelayService(RelayService):
    """The service `kvs` on all ranks except rank 0."""

    name = "kvs"


class KvsWatchRelayService(RelayService):
    """The service `kvs-watch` on all ranks except rank 0."""

    name = "kvs-watch"
