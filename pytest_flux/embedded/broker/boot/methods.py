"""The bootstrap methods. Each provides a store of keys and values, with a rank and a size.

``simple`` is :class:`~pytest_flux.embedded.broker.boot.pmi_client.PmiClient`. ``single`` and ``config`` need no
server.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from pytest_flux.embedded.broker.boot.bizcard import Bizcard
from pytest_flux.embedded.broker.boot.pmi_client import BootError, PmiClient, Refused
from pytest_flux.protocol.pmi import SINGLE_NAME_PREFIX

__all__ = ["DEFAULT_METHODS", "BootError", "Refused", "Store", "open_store"]

DEFAULT_METHODS = "config simple libpmi2 libpmi single"


class Store(Protocol):
    """A store of keys and values. Rank and size are known after :meth:`initialize`.

    All methods raise Refused if the server answers with an error code, and BootError if the server is gone.
    """

    method: str
    """The name of the bootstrap method."""
    name: str
    """The name that the server gives the store."""
    rank: int
    size: int
    hosts: Sequence[Mapping[str, str]]
    """The configured brokers, in the order of ranks: ``{host, bind?, connect?, parent?}``."""

    def initialize(self) -> None:
        """Begin the conversation."""

    def get(self, key: str) -> str:
        """The value of ``key``."""

    def get_many(self, keys: Sequence[str]) -> list[str | None]:
        """The values of several keys; None for a missing key."""

    def put(self, key: str, value: str) -> None:
        """Set ``key``. Other brokers can read it after the next barrier."""

    def barrier(self) -> None:
        """Wait until all brokers have called this."""

    def group_barrier(self, group: str | None, tag: str) -> None:
        """Wait until all members of a group have called this. ``group`` is as on the wire; None is this client."""

    def finalize(self) -> None:
        """End the conversation, and close the connection."""

    def abort(self, code: int, message: str) -> None:
        """Tell the launcher to kill all brokers, with ``message`` as the reason. Do not wait for that."""

    def close(self) -> None:
        """Close the connection without ending the conversation."""


class _LocalStore:
    """The method ``single``: a store for one broker, without a PMI server."""

    method = "single"
    hosts: Sequence[Mapping[str, str]] = ()
    rank = 0
    size = 1

    def __init__(self) -> None:
        self.name = f"{SINGLE_NAME_PREFIX}{os.getpid()}"
        self._kvs: dict[str, str] = {}

    def initialize(self) -> None:
        pass

    def get(self, key: str) -> str:
        if key not in self._kvs:
            raise Refused("key not found")
        return self._kvs[key]

    def get_many(self, keys: Sequence[str]) -> list[str | None]:
        return [self._kvs.get(key) for key in keys]

    def put(self, key: str, value: str) -> None:
        self._kvs[key] = value

    def barrier(self) -> None:
        pass

    def group_barrier(self, group: str | None, tag: str) -> None:
        pass

    def finalize(self) -> None:
        pass

    def abort(self, code: int, message: str) -> None:
        print(message, file=sys.stderr)

    def close(self) -> None:
        pass


class _ConfigStore(_LocalStore):
    """The method ``config``: business cards that are derived from the ``[bootstrap]`` table."""

    method = "config"

    def __init__(self, config: dict[str, Any], hostname: str, *, is_recovery: bool) -> None:
        if "bootstrap" not in config:
            raise BootError("bootstrap configuration not found")
        super().__init__()
        # By convention, an instance with a ``[bootstrap]`` table is the system instance.
        self.name = "sys"
        self._config = config
        self._hostname = hostname
        self._is_recovery = is_recovery

    def initialize(self) -> None:
        from pytest_flux.embedded.broker.boot.table import bootstrap_hosts
        from pytest_flux.embedded.broker.core.config import ConfigError

        # If the table ``[bootstrap]`` is wrong, report the mistake instead of trying the next method.
        try:
            table = bootstrap_hosts(self._config, self._hostname, is_recovery=self._is_recovery)
        except ConfigError as error:
            raise BootError(str(error)) from None
        if table is None:
            return
        self.rank, self.size, self.hosts = table.rank, table.size, table.hosts
        for rank, host in enumerate(self.hosts):
            # Recovery connects no brokers, so it does not matter where the others would run.
            uris = (host["connect"],) if "connect" in host and not self._is_recovery else ()
            self.put(str(rank), Bizcard(host["host"], uris).encode())


def open_store(
    method: str, environ: Mapping[str, str], config: dict[str, Any], hostname: str, *, is_recovery: bool = False
) -> Store:
    """Create the store for ``method``, but do not initialize it. BootError if the method is not available."""
    name = method.partition(":")[0]
    if name == "config":
        return _ConfigStore(config, hostname, is_recovery=is_recovery)
    if name == "simple":
        return PmiClient(environ)
    if name == "single":
        return _LocalStore()
    if name in ("libpmi", "libpmi2"):
        raise BootError("the embedded broker loads no PMI library: use simple, or install flux-core")
    raise BootError(f"plugin matching '{method}' not found")
