"""The connections of this process to one process of rank 0."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from pytest_flux.client import waiting
from pytest_flux.client.control_connection import connect
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux


class Connections:
    """Connections that are created on first use. Each thread and each forked process has its own."""

    def __init__(self) -> None:
        self._clients: dict[tuple[int, int, bool], Flux] = {}

    def __len__(self) -> int:
        return len(self._clients)

    def get(self, uri: str, timeout: float, *, as_owner: bool) -> Flux:
        """Return the connection of this thread. Raises OSError."""
        key = (os.getpid(), threading.get_ident(), as_owner)
        if key in self._clients and (self._clients[key].interrupted or self._clients[key].fileno() < 0):
            self._clients.pop(key).close()
        if key not in self._clients:
            waiting.add_rundir(os.path.dirname(uri.removeprefix("local://")))
            self._clients[key] = connect(uri, timeout, as_owner=as_owner)
        client = self._clients[key]
        # Tests that share an instance may have different timeouts.
        client.timeout = timeout
        return client

    def close_own(self) -> None:
        """Close the connections of this thread."""
        for as_owner in (True, False):
            client = self._clients.pop((os.getpid(), threading.get_ident(), as_owner), None)
            if client is not None:
                client.close()

    def close(self) -> None:
        """Close the connections of all threads."""
        while self._clients:
            self._clients.popitem()[1].close()
