"""The PMI server of a session (RFC 13). Each broker inherits its end of a connection as a descriptor."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.protocol.pmi import REPEATABLE_PID, TEST_NAME_PREFIX, encode_line
from pytest_flux.protocol.pmi_server import Abort, ClientError, Event, Finalized, PmiServer, Reply
from pytest_flux.protocol.taskmap import Taskmap, decode_taskmap
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.stream import Stream
from pytest_flux.system.sockets import socket
from pytest_flux.system.stderr import write_error


def process_mapping(clique: str, size: int) -> str:
    """The value of PMI_process_mapping for ``--test-pmi-clique``; empty if there is none."""
    if clique == "single":
        return Taskmap.single(size).encode_pmi()
    if clique == "per-broker":
        return Taskmap.per_node(size).encode_pmi()
    if clique == "none":
        return ""
    return decode_taskmap(clique).encode_pmi()


class PmiService:
    """Serves the ranks of a spec. ``on_abort`` gets rank and message, ``on_fault`` the text of a protocol error."""

    def __init__(
        self,
        reactor: Reactor,
        spec: LaunchSpec,
        launcher_pid: int,
        on_abort: Callable[[int, str], None],
        on_fault: Callable[[str], None],
        on_finalized: Callable[[int], object],
    ) -> None:
        size = spec.size or 0
        mapping = process_mapping(spec.pmi_clique, size)
        pid = launcher_pid if spec.clock is None else REPEATABLE_PID
        self._reactor = reactor
        self._server = PmiServer(
            size,
            kvsname=spec.instance_name or f"{TEST_NAME_PREFIX}{pid}",
            kvs={"PMI_process_mapping": mapping} if mapping else None,
            trace=(lambda line: write_error(f"{line}\n")) if spec.verbose >= 2 else None,
        )
        self._on_abort = on_abort
        self._on_fault = on_fault
        self._on_finalized = on_finalized
        self._streams: dict[int, Stream] = {}
        self._bootstrapping: set[int] = set()

    def serve(self, rank: int, connection: socket) -> None:
        """Serve the broker at the other end of the connection. Call this after the broker has started."""
        self.disconnect(rank)
        self._streams[rank] = Stream(self._reactor, connection, partial(self._receive, rank), _ignore_end)

    def is_bootstrapping(self, rank: int) -> bool:
        """Whether a broker has begun its conversation, and has not finalized it."""
        return rank in self._bootstrapping

    def finish(self, rank: int) -> None:
        """Handle what a broker sent before it ended, then close its connection."""
        stream = self._streams.get(rank)
        if stream is not None:
            # Read the data that is left: a client that aborts does not wait for an answer, so we may notice its exit
            # before we have read its message.
            stream.read_rest()
        self.disconnect(rank)

    def disconnect(self, rank: int) -> None:
        """Close the connection of a broker, if there is one."""
        self._bootstrapping.discard(rank)
        stream = self._streams.pop(rank, None)
        if stream is not None:
            stream.close()
            self._server.disconnect(rank)

    def close(self) -> None:
        """Close all connections."""
        for rank in list(self._streams):
            self.disconnect(rank)

    def _receive(self, rank: int, data: bytes) -> None:
        self._bootstrapping.add(rank)
        try:
            events = self._server.receive(rank, data)
        except ClientError as error:
            self._handle_events(error.events)
            self._on_fault(error.what)
            return
        self._handle_events(events)

    def _handle_events(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, Reply):
                stream = self._streams.get(event.rank)
                if stream is not None:
                    stream.write(encode_line(event.line))
            elif isinstance(event, Finalized):
                self._bootstrapping.discard(event.rank)
                stream = self._streams.get(event.rank)
                if stream is not None:
                    stream.close(flush=True)
                self._on_finalized(event.rank)
            elif isinstance(event, Abort):
                self._on_abort(event.rank, event.message)


def _ignore_end() -> None:
    """Ignore the end of a connection. A broker may close it at any time, and its exit is noticed elsewhere."""
