"""Follow the status of a rank in the overlay network. Each stream begins with the present status."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from pytest_flux.client.control_connection import connect
from pytest_flux.client.timeouts import time_for_response
from pytest_flux.instance.broker_ends import parents_in
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.connection import Rpc

_GONE = ("lost", "offline")


def wait_status(uri: str, status: str, rank: int, seconds: float) -> None:
    """See ``FluxInstance.wait_status``."""
    began, seen = time.monotonic(), "unknown"
    try:
        # Use a separate connection: Flux ends the stream only when the connection is closed.
        with connect(uri, time_for_response(seconds)) as client:
            watch = _Watch(client, began, seconds)
            # A broker that is gone cannot say so itself.
            follow = watch.ask_parent if status in _GONE else watch.ask
            statuses = follow(rank)
            while seen != status:
                seen = next(statuses)
    except TimeoutError:
        raise TimeoutError(f"overlay of rank {rank} not {status} within {seconds:g} s: it is {seen}") from None


class _Watch:
    """Streams that raise TimeoutError ``seconds`` after ``began``. A first response gets time for a round trip."""

    def __init__(self, client: Flux, began: float, seconds: float) -> None:
        self._client = client
        self._deadline = began + seconds
        self._first_deadline = began + time_for_response(seconds)

    def ask(self, rank: int) -> Iterator[str]:
        """Yield the statuses that a rank reports for itself."""
        stream = self._open(rank)
        yield stream.get(_time_until(self._first_deadline))["status"]
        while True:
            yield stream.get(_time_until(self._deadline))["status"]

    def ask_parent(self, rank: int) -> Iterator[str]:
        """Return the statuses that the parent reports. A rank that is cut off has the status of its ancestor."""
        topology = self._client.rpc("overlay.topology", {"rank": 0}, nodeid=0)
        parents, path = parents_in(topology.get(_time_until(self._first_deadline))), [rank]
        if rank not in parents:
            # This is rank 0, or an unknown rank, for which Flux has the error.
            return self.ask(rank)
        while path[0] in parents:
            path.insert(0, parents[path[0]])
        return self._ask_along(path)

    def _ask_along(self, path: list[int]) -> Iterator[str]:
        # Watch every ancestor, because flux-core may never answer a request to one that has just died.
        streams, deadline = [self._open(0)], self._first_deadline
        while True:
            self._client.wait_for(lambda: any(each.responses for each in streams), _time_until(deadline), "no status")
            depth = next(depth for depth, stream in enumerate(streams) if stream.responses)
            try:
                children = streams[depth].get()["children"]
            except FluxError:
                if depth == 0:
                    raise
                # This ancestor is leaving, which its own parent will report.
                del streams[depth:]
                continue
            child = path[depth + 1]
            status = next(each["status"] for each in children if each["rank"] == child)
            if status in _GONE or child == path[-1]:
                del streams[depth + 1 :]
                deadline = self._deadline
                yield status
            elif len(streams) == depth + 1:
                streams.append(self._open(child))

    def _open(self, rank: int) -> Rpc:
        return self._client.rpc("overlay.health", nodeid=rank, streaming=True)


def _time_until(deadline: float) -> float:
    return max(deadline - time.monotonic(), 0)
