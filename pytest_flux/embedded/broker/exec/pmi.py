"""PMI for the tasks of one shell (RFC 13). At each barrier, shells exchange the keys that their tasks have put."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.exec.options import ShellFailure
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.pmi import VALLEN_MAX, encode_line
from pytest_flux.protocol.pmi_server import Abort, ClientError, Event, PmiServer, Reply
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


def pmi_values(attributes: Attributes, taskmap: Taskmap, options: dict[str, Any]) -> dict[str, str]:
    """The initial values of the key-value space (flux-core's shell/pmi/pmi.c).

    They describe where tasks run, and contain the settings that a nested instance needs. Values that are too long for
    PMI are left out.
    """
    level = attributes.get("instance-level") or "0"
    values = {"flux.instance-level": str(int(level) + 1) if level.isdigit() else "1"}
    hint = attributes.get("tbon.interface-hint")
    if hint is not None:
        values["flux.tbon-interface-hint"] = hint
    if not value_at(options, "pmi-simple", "nomap"):
        values["PMI_process_mapping"] = taskmap.encode_pmi()
        values["flux.taskmap"] = taskmap.encode_wrapped()
    return {key: value for key, value in values.items() if len(value) < VALLEN_MAX}


class ShellPmi:
    """The PMI server for the tasks of this shell.

    ``exchange`` is called with the keys that the tasks have put; it is None if there are no other shells. ``trace``
    is called with each line of the conversation, the task's rank, and the sender: C(lient) or S(erver).
    """

    def __init__(
        self,
        reactor: Reactor,
        *,
        size: int,
        local_size: int,
        name: str,
        values: Mapping[str, str],
        exchange: Callable[[dict[str, str]], None] | None,
        abort: Callable[[str], None],
        failed: Callable[[ShellFailure], None],
        trace: Callable[[str], None] | None = None,
    ) -> None:
        self._trace = trace
        self._reactor = reactor
        self._server = PmiServer(size, local_size=local_size, kvsname=name, kvs=values, is_reusable=True)
        self._exchange = exchange
        self._abort = abort
        self._failed = failed
        self._shared: dict[str, str] = dict(values)
        self._streams: dict[int, Stream] = {}
        self._held: list[Reply] = []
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

    def exchanged(self, values: Mapping[str, str]) -> None:
        """End a barrier, because all shells have entered it. ``values`` has the keys of all shells."""
        self._server.kvs.update(values)
        self._shared.update(values)
        held, self._held = self._held, []
        self._carry_out(list(held))

    def _receive(self, rank: int, data: bytes) -> None:
        if self._trace is not None:
            for line in data.decode(errors="replace").splitlines():
                self._trace(f"{rank}: C: {line}")
        try:
            events, error = self._server.receive(rank, data), None
        except ClientError as broken:
            events, error = broken.events, broken
        barrier = [event for event in events if isinstance(event, Reply) and "cmd=barrier_out" in event.line]
        if barrier and self._exchange is not None:
            self._carry_out([event for event in events if event not in barrier])
            self._held.extend(barrier)
            self._exchange(self._news())
        else:
            self._carry_out(events)
        if error is not None and not self._is_over:
            # Ignore further errors: the tasks are being killed.
            self._is_over = True
            self._failed(ShellFailure("PMI-1 wire protocol error"))

    def _news(self) -> dict[str, str]:
        return {
            key: value
            for key, value in self._server.kvs.items()
            if self._shared.get(key) != value and not key.startswith(_LOCAL)
        }

    def _carry_out(self, events: list[Event] | list[Reply]) -> None:
        for event in events:
            if isinstance(event, Reply):
                stream = self._streams.get(event.rank)
                if stream is not None:
                    if self._trace is not None:
                        self._trace(f"{event.rank}: S: {event.line}")
                    stream.write(encode_line(event.line))
            elif isinstance(event, Abort) and not self._is_over:
                self._is_over = True
                self._abort(f"PMI_Abort: {event.message}" if event.message else "PMI_Abort")
