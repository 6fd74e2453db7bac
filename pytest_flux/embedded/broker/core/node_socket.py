"""Report the clients that reach a nested broker's socket only because all fake nodes share one machine.

Our clients also open the socket for an ``ssh://`` URI, so only they know whether they were given a ``local://`` one.
If so, and if the socket is marked, they begin with ``connector-local.node {host, pid}``.
"""

from __future__ import annotations

import os
from contextlib import suppress

from pytest_flux.client.connection import NODE_MARK
from pytest_flux.embedded import pedantic
from pytest_flux.system.process_table import parent_of


class NodeSocket:
    """Marks the socket at ``path`` as being on the fake node ``host``. Raises OSError."""

    def __init__(self, path: str, host: str) -> None:
        self._mark, self._host = path + NODE_MARK, host
        os.close(os.open(self._mark, os.O_CREAT | os.O_WRONLY, 0o600))

    def close(self) -> None:
        """Remove the mark."""
        with suppress(OSError):
            os.unlink(self._mark)

    def check_client(self, host: str, pid: int) -> None:
        """Report a client on another node. ``host`` is empty if its environment names no fake node."""
        # Our own programs may have cleared their environment, or run on the other nodes of a condensed instance.
        if host != self._host and not _is_descendant(pid):
            # Pedantic mode does not fail, because a correct test may itself look into a job in this way.
            pedantic.mention("local URIs work across nodes", origin=host or "the login node", host=self._host)


def _is_descendant(pid: int) -> bool:
    while pid > 1 and pid != os.getpid():
        pid = parent_of(pid)
    return pid == os.getpid()
