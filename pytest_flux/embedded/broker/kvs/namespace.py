"""One namespace (RFC 11): its root, clients that wait for a version of it, and its checkpoints."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.kvs.watch import Watchers
from pytest_flux.protocol.blobref import decode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.kvs.transaction import Transaction
    from pytest_flux.embedded.broker.kvs.tree import Tree

PRIMARY = "primary"
"""The namespace that always exists."""

# The versions of the checkpoint format that we can read.
_VERSIONS = (0, 1)


class Namespace:
    """The root of a namespace, its sequence number, and a queue of transactions."""

    __slots__ = ("flags", "name", "owner", "queue", "ref", "sequence", "waiters", "watchers")

    def __init__(self, name: str, owner: int, ref: str, sequence: int = 0, flags: int = 0) -> None:
        self.name = name
        self.owner = owner
        self.ref = ref
        self.sequence = sequence
        self.flags = flags
        self.queue: list[Transaction] = []
        self.waiters: dict[Waiter, None] = {}
        self.watchers = Watchers()

    def take_mergeable(self) -> list[Transaction]:
        """Remove the first transaction from the queue, with all following ones that can be merged with it."""
        queue, count = self.queue, 1
        while count < len(queue) and queue[0].merges_with(queue[count]):
            count += 1
        self.queue = queue[count:]
        return queue[:count]

    def take_ready(self) -> list[Waiter]:
        """Remove and return the waiters whose sequence number the namespace has reached."""
        if not self.waiters:
            return []
        ready = [waiter for waiter in self.waiters if waiter.sequence <= self.sequence]
        for waiter in ready:
            del self.waiters[waiter]
        return ready


class Waiter:
    """A request that waits for a sequence number. ``done`` is called with None or an error."""

    __slots__ = ("done", "sequence")

    def __init__(self, sequence: int, done: Callable[[FluxError | None], None]) -> None:
        self.sequence = sequence
        self.done = done


def encode_checkpoint(ref: str, sequence: int, timestamp: float) -> dict[str, object]:
    """The value of a checkpoint, in the form of flux-core's kvs_checkpoint.c."""
    return {"version": 1, "rootref": ref, "sequence": sequence, "timestamp": timestamp}


def choose_checkpoint(found: list[Any], tree: Tree, report_error: Callable[[str], None]) -> tuple[str, int] | None:
    """Root and sequence number of the newest checkpoint whose root can be read. None if there are no checkpoints.

    FluxError EINVAL if there are checkpoints, but none of them can be read. (flux-core only tries the newest, and
    does not start if that cannot be read.)
    """
    problem = ""
    for index, value in enumerate(found):
        try:
            ref, sequence = _decode(value)
            tree.directory(ref, is_root=True)
        except FluxError as error:
            reason = f"checkpoint {index}{_name(value)}: {error.text or error.strerror}"
            problem = problem or reason
            report_error(reason)
            continue
        if index:
            report_error(f"starting from the older checkpoint {index}{_name(value)}")
        return ref, sequence
    if problem:
        raise FluxError(errno.EINVAL, f"the KVS cannot be read: {problem}")
    return None


def check_newest(found: list[Any], tree: Tree) -> str | None:
    """The reason why the newest checkpoint cannot be read; None if it can, or if there is none."""
    try:
        choose_checkpoint(found[:1], tree, lambda _: None)
    except FluxError as error:
        return error.text
    return None


def _decode(value: Any) -> tuple[str, int]:  # noqa: ANN401 - JSON
    try:
        ref, sequence, version = value["rootref"], value.get("sequence", 0), value["version"]
        decode_blobref(ref)
    except (KeyError, TypeError, AttributeError, ProtocolError) as error:
        raise FluxError(errno.EINVAL, f"it makes no sense ({error})") from None
    if type(sequence) is not int or version not in _VERSIONS:
        raise FluxError(errno.EINVAL, "unknown version")
    return ref, sequence


def _name(value: Any) -> str:  # noqa: ANN401 - JSON
    if not isinstance(value, dict):
        return ""
    return f" (sequence {value.get('sequence', 0)!r:.20}, {value.get('rootref')!s:.50})"
