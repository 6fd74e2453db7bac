"""Notice broker modules that were reloaded.

No request returns the arguments of a module, so a reload shows only as a line in the log of rank 0. The old arguments
are unknown too, so the only way to restore them is a new instance.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.protocol.errors import FluxError

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.connection import Rpc

Loads = dict[str, str]
"""The name of the module, by the log line that records its loading."""


def request_log(client: Flux) -> Rpc:
    """Request the lines that rank 0 has logged since the log was last cleared."""
    return client.rpc("log.dmesg", {"follow": False}, nodeid=0, streaming=True)


def read_loads(log: Rpc, timeout: float) -> Loads:
    """Read the answer to :func:`request_log`."""
    loads = {}
    with suppress(FluxError):
        while True:
            line = log.get_text(timeout)
            header, found, name = line.rpartition(" insmod ")
            if found and " broker " in header:
                loads[line] = name
    return loads


def reloaded(modules: Iterable[str], before: Loads, now: Loads) -> list[str]:
    """Name one of ``modules`` for each time that it was loaded since ``before``."""
    return [name for line, name in now.items() if line not in before and name in modules]
