"""PMI for the tasks of one shell (RFC 13). At each barrier, shells exchange the keys that their tasks have put."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.exec.condensing import starts_instance
from pytest_flux.embedded.broker.exec.messages import Exchange, PmiBarrier
from pytest_flux.embedded.broker.exec.options import ShellFailure, pmi_subversion, shell_options
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.pmi import VALLEN_MAX, encode_line
from pytest_flux.protocol.pmi_server import Abort, ClientError, Event, PmiServer, Reply, SharedBarrier, Versions
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.stream import Stream
from pytest_flux.system.sockets import socket, socketpair

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.protocol.taskmap import Taskmap

_LOCAL = "local::"
"""The prefix of keys that are only visible on one node. (flux-core's shell has it for Cray's library.)"""


def pmi_name(name: str, starttime: float, program: str) -> str:
    """The name of the key-value space for a job's tasks. For the program ``flux``, it is ``name``, the job id.

    Nested brokers read their job id from this name. Other programs get a unique name, because MPICH also uses the
    name for its shared memory on the host. The first jobs of all our instances have the same id, so with the id as
    name, MPICH could find the shared memory of an earlier job that was killed.
    """
    return name if program.rpartition("/")[2].startswith("flux") else f"{name}.{starttime:.6f}"


def pmi_values(
    attributes: Attributes, taskmap: Taskmap, options: dict[str, Any], *, is_constrained: bool
) -> dict[str, str]:
    """The initial values of the key-value space (flux-core's shell/pmi/pmi.c).

    They describe where tasks run, and contain the settings that a nested instance needs. Values that are too long for
    PMI are left out.
    """
    level = attributes.get("instance-level") or "0"
    values = {"flux.instance-level": str(int(level) + 1) if level.isdigit() else "1"}
    hint = attributes.get("tbon.interface-hint")
    if hint is not None:
        values["flux.tbon-interface-hint"] = hint
    if is_constrained:
        values["flux.constrained-resources"] = "1"
    if not value_at(options, "pmi-simple", "nomap"):
        values["PMI_process_mapping"] = taskmap.encode_pmi()
        values["flux.taskmap"] = taskmap.encode_wrapped()
    return {key: value for key, value in values.items() if len(value) < VALLEN_MAX}


def pmi_versions(jobspec: dict[str, Any]) -> Versions:
    """The versions of the protocol that the tasks of a job are offered."""
    if not site_environ.has(changes.PMI_GROUPS):
        return Versions((1,), downgrades=not site_environ.has(changes.PMI_VERSION_CHECK))
    highest = pmi_subversion(shell_options(jobspec))
    # The brokers may be those of an older installed Flux, which accept only 1.1. No broker needs more.
    return Versions((1, highest) if starts_instance(jobspec) else (highest,))


class Exchanges:
    """The barriers that the shells of a job have entered. The threads of a task may wait in several at once."""

    def __init__(self) -> None:
        self._waiting: defaultdict[str, dict[int, deque[dict[str, str]]]] = defaultdict(dict)

    def enter(self, rank: int, barrier: PmiBarrier, nshells: int) -> dict[int, Exchange]:
        """Let the shell on ``rank``, one of ``nshells``, enter. Return a command for each released rank."""
        waiting = self._waiting[barrier.group]
        waiting.setdefault(rank, deque()).append(barrier.values)
        if len(waiting) < (barrier.shells or nshells):
            return {}
        values = {key: value for rounds in waiting.values() for key, value in rounds.popleft().items()}
        if later := {rank: rounds for rank, rounds in waiting.items() if rounds}:
            self._waiting[barrier.group] = later
        else:
            del self._waiting[barrier.group]
        return dict.fromkeys(waiting, Exchange(values, barrier.group))


class ShellPmi:
    """The PMI server for the tasks of this shell.

    ``exchange`` is called when the tasks have entered a barrier with those of other shells; it is None if there are
    no other shells. ``trace`` is called with each line of the conversation, the task's rank, and the sender: C(lient)
    or S(erver).
    """

    def __init__(
        self,
        reactor: Reactor,
        *,
        size: int,
        local_ranks: Collection[int],
        taskmap: Taskmap,
        versions: Versions,
        name: str,
        values: Mapping[str, str],
        exchange: Callable[[PmiBarrier], None] | None,
        abort: Callable[[str], None],
        failed: Callable[[ShellFailure], None],
        warn: Callable[[str], None],
        trace: Callable[[str], None] | None = None,
    ) -> None:
        self._trace = trace
        self._reactor = reactor
        self._server = PmiServer(
            size, local_ranks=local_ranks, versions=versions, kvsname=name, kvs=values, warn=warn, is_reusable=True
        )
        self._taskmap = taskmap
        self._exchange = exchange
        self._abort = abort
        self._failed = failed
        self._shared: dict[str, str] = dict(values)
        self._streams: dict[int, Stream] = {}
        self._held: dict[str, deque[tuple[PmiBarrier, list[Reply]]]] = {}
        self._is_over = False

    def connect(self, rank: int, closed: Callable[[], None]) -> socket:
        """Create a connection, and return its end for the task. ``closed`` is called when that end is closed."""
        ours, theirs = socketpair()
        self._streams[rank] = Stream(self._reactor, ours, partial(self._receive, rank), closed)
        return theirs

    def is_connected(self, rank: int) -> bool:
        """Whether the task, or a process that it has left in the background, still has its end of the connection."""
        stream = self._streams.get(rank)
        return stream is not None and stream.is_open

    def disconnect(self, rank: int) -> None:
        """Forget a task that has ended."""
        if self._streams.pop(rank, None) is not None:
            self._server.disconnect(rank)

    def close(self) -> None:
        """Close all connections."""
        self._is_over = True
        for stream in self._streams.values():
            stream.close()
        self._streams.clear()

    def exchanged(self, exchange: Exchange) -> None:
        """End a barrier, because all its shells have entered it."""
        rounds = self._held[exchange.group]
        barrier, replies = rounds.popleft()
        if not rounds:
            del self._held[exchange.group]
        self._server.kvs.update(exchange.values)
        # The shells outside a group still lack our keys, so the next barrier must send them again.
        unsettled = barrier.values if barrier.shells else {}
        self._shared.update((key, value) for key, value in exchange.values.items() if key not in unsettled)
        self._carry_out(replies)

    def _receive(self, rank: int, data: bytes) -> None:
        if self._trace is not None:
            for line in data.decode(errors="replace").splitlines():
                self._trace(f"{rank}: C: {line}")
        try:
            events, error = self._server.receive(rank, data), None
        except ClientError as broken:
            events, error = broken.events, broken
        self._carry_out(events)
        if error is not None and not self._is_over:
            # Ignore further errors: the tasks are being killed.
            self._is_over = True
            self._failed(ShellFailure("PMI-1 wire protocol error"))

    def _share(self, barrier: SharedBarrier) -> None:
        """Hold the replies of a barrier until the other shells have entered it."""
        if self._exchange is None:
            self._carry_out(barrier.replies)
            return
        is_whole_job = len(barrier.members) == self._server.size
        shells = 0 if is_whole_job else len(set(map(self._taskmap.node_of, barrier.members)))
        report = PmiBarrier(self._news(), barrier.group, shells)
        self._held.setdefault(barrier.group, deque()).append((report, barrier.replies))
        self._exchange(report)

    def _news(self) -> dict[str, str]:
        return {
            key: value
            for key, value in self._server.kvs.items()
            if self._shared.get(key) != value and not key.startswith(_LOCAL)
        }

    def _carry_out(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, Reply):
                stream = self._streams.get(event.rank)
                if stream is not None:
                    if self._trace is not None:
                        self._trace(f"{event.rank}: S: {event.line}")
                    stream.write(encode_line(event.line))
            elif isinstance(event, SharedBarrier):
                self._share(event)
            elif isinstance(event, Abort) and not self._is_over:
                self._is_over = True
                self._abort(f"PMI_Abort: {event.message}" if event.message else "PMI_Abort")
