"""Write the changes of jobs to the KVS, many of them in one commit."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Protocol

from pytest_flux.embedded.broker.kvs.transaction import Op
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.json_value import compact

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Answer, Request
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.reactor.reactor import Reactor

PUT, APPEND, UNLINK = "put", "append", "unlink"
Operation = tuple[str, str, bytes]
"""An operation on the KVS: PUT, APPEND or UNLINK, the key, and the value."""

Committed = Callable[[int], None]
"""Called with 0, or with an errno."""

_ALL_JOBS = "job"
_DELAY = 0.01
_FEW = 16
"""With more than this many active jobs, changes are collected for a longer time before each commit."""
_MOST_HELD_BACK = 100, 100
_MOST_HELD_BACK_OF_VIRTUAL = sys.maxsize, 10_000
"""How many active and how many ended jobs may have changes that are held back in memory.

The limits are higher with a virtual clock, because hundreds of jobs may then start and end in a second.
"""


class Store(Protocol):
    """The interface to the primary namespace of a KVS."""

    def commit(self, operations: list[Operation], done: Committed, *, preserve: bool = False) -> None:
        """Carry out all operations in one commit, in order. ``done`` is called when readers can see the changes.

        With ``preserve``, ``done`` is called when the changes would also survive a SIGKILL of the broker.
        """

    def lookup(self, key: str) -> bytes | None:
        """The value of a key; None if it does not exist."""

    def list(self, key: str) -> list[str]:
        """The names in a directory, sorted; an empty list if the directory does not exist."""

    @property
    def is_volatile(self) -> bool:
        """Whether the store is lost when the broker ends."""

    @property
    def is_watched(self) -> bool:
        """Whether any client is waiting for changes."""

    def extent(self) -> tuple[int, int]:
        """Return the number of blobs in the store, and their total size in bytes."""


class KvsClient:
    """The instance's own KVS, on rank 0, as a Store."""

    def __init__(self, kvs: Kvs) -> None:
        self._kvs = kvs

    def commit(self, operations: list[Operation], done: Committed, *, preserve: bool = False) -> None:
        """See Store."""
        # Import late: postmortem uses this module without a KVS.
        from pytest_flux.embedded.broker.kvs.transaction import APPEND as APPEND_FLAG

        ops = []
        for kind, key, value in operations:
            if kind == UNLINK:
                ops.append(Op(key, None))
            else:
                ops.append(Op(key, treeobj.val(value), APPEND_FLAG if kind == APPEND else 0))

        def committed(error: FluxError | None) -> None:
            if preserve and error is None:
                self._kvs.preserve()
            done(0 if error is None else error.errnum)

        self._kvs.commit(ops, done=committed)

    def lookup(self, key: str) -> bytes | None:
        """See Store."""
        try:
            return self._kvs.lookup(key)
        except FluxError:
            return None

    def list(self, key: str) -> list[str]:
        """See Store."""
        try:
            return sorted(self._kvs.list(key))
        except FluxError:
            return []

    @property
    def is_volatile(self) -> bool:
        """See Store."""
        return self._kvs.content.volatile

    @property
    def is_watched(self) -> bool:
        """See Store."""
        return self._kvs.is_watched

    def extent(self) -> tuple[int, int]:
        """See Store."""
        return self._kvs.content.extent()


class _Changes:
    """The changes of one job: keys in its directory, and new events for its log."""

    __slots__ = ("lines", "values")

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}
        self.lines: list[str] = []


class Batch:
    """Collects all changes of one round of the reactor, and writes them in one commit.

    While many jobs are ``active``, it collects for 10 ms, as flux-core does (event.c, ``batch_timeout``). While a
    commit is in progress, new changes are collected for the next one. But if somebody wants to read, all changes are
    committed immediately. So several commits may be in progress; the store processes them in order. ``failed`` is
    called with the errno if a commit fails.

    Writing a job to the KVS is a third of all work for the job, and less if many jobs are written together. So if the
    KVS is removed with the broker anyway, changes are held back until the next read, which calls ``flush``. Jobs that
    are purged before the next read are never written. If a client watches the KVS, nothing is held back. If the
    changes of too many ended jobs are held back, these are written, but not the changes of active jobs: an active job
    would have to be written again after its next change.
    """

    def __init__(
        self, reactor: Reactor, store: Store, failed: Callable[[int], None], active: Collection[int]
    ) -> None:
        self._reactor = reactor
        self._store = store
        self._failed = failed
        self._active = active
        self._holds_back = store.is_volatile
        most = _MOST_HELD_BACK_OF_VIRTUAL if reactor.clock.is_virtual else _MOST_HELD_BACK
        self._most_active, self._most_ended = most
        self._jobs: dict[int, _Changes] = {}
        self._ended: dict[int, _Changes] = {}
        self._removed: list[int] = []
        self._values: dict[str, bytes] = {}
        self._afterwards: list[Committed] = []
        self._is_planned = False
        self._is_looking = False
        self._under_way = 0
        self._preserves = False
        self._is_closed = False

    def close(self) -> None:
        """Commit all changes, and ignore further ones, because another job manager will write to the KVS."""
        self.flush()
        self._is_closed = True

    def put(self, key: str, value: bytes) -> None:
        """Set a key that does not belong to a job."""
        if not self._is_closed:
            self._values[key] = value
            self._plan()

    def put_of_job(self, job_id: int, name: str, value: bytes) -> None:
        """Set a key in a job's directory. In a commit, keys are set before events are appended."""
        if not self._is_closed:
            self._changes(job_id).values[name] = value

    def append(self, job_id: int, line: str) -> None:
        """Append an event to a job's log."""
        if not self._is_closed:
            self._changes(job_id).lines.append(line)

    def _changes(self, job_id: int) -> _Changes:
        changes = self._jobs.get(job_id)
        if changes is None:
            changes = self._jobs[job_id] = _Changes()
            self._plan()
        return changes

    def complete(self, job_id: int) -> None:
        """Called when a job has ended, after its last change."""
        if self._holds_back and job_id in self._jobs:
            self._ended[job_id] = self._jobs.pop(job_id)
            self._plan()

    def forget(self, job_id: int) -> None:
        """Remove an ended job from the KVS, and drop its pending changes."""
        if self._is_closed:
            return
        late = self._jobs.pop(job_id, None)
        changes = self._ended.pop(job_id, late)
        if changes is None or "J" not in changes.values:
            # The first commit of a job contains the signed jobspec, J. If J is no longer pending, the job's directory
            # exists in the KVS: remove it.
            self._removed.append(job_id)
            self._plan()

    def afterwards(self, callback: Committed, *, preserve: bool = False) -> None:
        """Call ``callback`` with 0 or an errno when all readers can see the changes made so far.

        With ``preserve``, ``callback`` is called when the changes would also survive a SIGKILL of the broker.
        """
        if self._holds_back:
            self._reactor.call_soon(partial(callback, 0))
            return
        self._afterwards.append(callback)
        self._preserves |= preserve
        self._plan()

    def respond(self, request: Request, answer: Answer = None) -> None:
        """Answer a request after the commit of the changes made so far, even if that fails."""
        self.afterwards(lambda _: request.respond(answer))

    def preserved(self, then: Callable[[], None]) -> None:
        """Call back when all changes made so far are on disk; immediately if the store is volatile."""
        if self._store.is_volatile:
            then()
        else:
            self.afterwards(lambda _: then(), preserve=True)

    def _plan(self) -> None:
        if self._is_planned or self._under_way:
            return
        if self._holds_back_active and len(self._ended) < self._most_ended:
            return
        self._is_planned = True
        if len(self._active) > _FEW:
            self._reactor.batch(_DELAY, self._flush_needed)
        else:
            self._reactor.call_soon(self._flush_needed)

    @property
    def _holds_back_active(self) -> bool:
        """Whether changes of active jobs can wait for the next read."""
        return self._holds_back and len(self._jobs) < self._most_active and not self._store.is_watched

    def _flush_needed(self) -> None:
        self._flush(with_active=not self._holds_back_active)

    def flush(self) -> None:
        """Commit all changes now."""
        self._flush(with_active=True)

    def _flush(self, *, with_active: bool) -> None:
        if self._is_looking:
            return
        self._is_planned = False
        unneeded = self._look_for_unneeded()
        afterwards, self._afterwards = self._afterwards, []
        preserves, self._preserves = self._preserves, False
        operations = self._take_operations(unneeded, with_active=with_active)
        if not operations and not preserves:
            self._call(afterwards, 0)
            return
        self._under_way += 1

        def done(errnum: int) -> None:
            self._under_way -= 1
            if errnum:
                self._failed(errnum)
            self._call(afterwards, errnum)
            if self._jobs or self._ended or self._values or self._removed or self._afterwards:
                self._plan()

        self._store.commit(operations, done, preserve=preserves)

    def _call(self, callbacks: list[Committed], errnum: int) -> None:
        for callback in callbacks:
            self._reactor.call(callback, errnum)

    def _take_operations(self, unneeded: list[str], *, with_active: bool) -> list[Operation]:
        values, self._values = self._values, {}
        jobs, self._ended = list(self._ended.items()), {}
        if with_active:
            jobs += self._jobs.items()
            self._jobs = {}
        operations: list[Operation] = [(PUT, key, value) for key, value in values.items()]
        operations += [(UNLINK, key, b"") for key in unneeded]
        for job_id, changes in jobs:
            directory = kvs_key(job_id)
            operations += [(PUT, f"{directory}.{name}", value) for name, value in changes.values.items()]
            if changes.lines:
                text = "".join(changes.lines)
                operations.append((APPEND, f"{directory}.eventlog", text.encode("utf-8", "surrogatepass")))
        return operations

    def _look_for_unneeded(self) -> list[str]:
        """Find the directories that must be deleted, because their jobs were removed.

        The read may complete earlier commits, whose callbacks make new changes and call ``flush``. Our caller has not
        committed the present changes yet, and they must come first. So ``flush`` does nothing during the read.
        """
        removed, self._removed = self._removed, []
        self._is_looking = True
        try:
            return sorted(self._unneeded(removed))
        finally:
            self._is_looking = False

    def _unneeded(self, removed: list[int]) -> set[str]:
        """The directories of removed jobs, or their parent directories if these contain nothing else.

        There is a separate directory for each millisecond in which jobs were submitted. flux-core does not delete
        these.
        """
        unneeded = {kvs_key(job_id) for job_id in removed}
        looked_at: set[str] = set()
        while parents := {key.rpartition(".")[0] for key in unneeded} - looked_at - {_ALL_JOBS}:
            looked_at |= parents
            for parent in parents:
                names = {f"{parent}.{name}" for name in self._store.list(parent)}
                if names and names <= unneeded:
                    unneeded = unneeded - names | {parent}
        return unneeded


def encode_value(value: object) -> bytes:
    """Encode a value as JSON in the form that Flux stores: compact, without NUL or newline."""
    return compact(value).encode("utf-8", "surrogatepass")
