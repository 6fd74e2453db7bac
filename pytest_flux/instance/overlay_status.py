"""Follow the status of a rank in the overlay network. Each stream begins with the present status."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.client.control_connection import connect
from pytest_flux.client.timeouts import time_for_response
from pytest_flux.instance.broker_ends import parents_in
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux


def wait_status(uri: str, status: str, rank: int, seconds: float) -> None:
    """See ``FluxInstance.wait_status``."""
    began, seen = time.monotonic(), "unknown"
    try:
        # Use a separate connection: Flux ends the stream only when the connection is closed.
        with connect(uri, time_for_response(seconds)) as client:
            watch = _Watch(client, began, seconds)
            # A broker that is gone cannot say so itself.
            follow = watch.ask_parent if status in ("lost", "offline") else watch.ask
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
        for health in self._health(rank):
            yield health["status"]

    def ask_parent(self, rank: int) -> Iterator[str]:
        """Yield the statuses that the parent reports. A rank that is cut off has the status of its parent."""
        topology = self._client.rpc("overlay.topology", {"rank": 0}, nodeid=0)
        parents = parents_in(topology.get(_time_until(self._first_deadline)))
        while rank in parents:
            try:
                for health in self._health(parents[rank]):
                    yield from (child["status"] for child in health["children"] if child["rank"] == rank)
            except FluxError as error:
                if error.errnum != errno.EHOSTUNREACH:
                    raise
            rank = parents[rank]
        # This is rank 0, or an unknown rank, for which Flux has the error.
        yield from self.ask(rank)

    def _health(self, rank: int) -> Iterator[dict[str, Any]]:
        rpc = self._client.rpc("overlay.health", nodeid=rank, streaming=True)
        yield rpc.get(_time_until(self._first_deadline))
        while True:
            yield rpc.get(_time_until(self._deadline))


def _time_until(deadline: float) -> float:
    return max(deadline - time.monotonic(), 0)
