"""Tables of a configuration that embedded brokers can read, but that the site's flux-core rejects.

A recovery skips these checks, so that saved state always opens.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping
from typing import Any

from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.json_value import value_at


def check_tables(config: Mapping[str, Any], before: Mapping[str, Any]) -> None:
    """Check the tables that differ from the configuration ``before``. Raises FluxError."""
    queues = config.get("queues")
    if isinstance(queues, dict) and queues != before.get("queues"):
        _check_queues(queues)
    entries = value_at(config, "resource", "config")
    if entries and entries != value_at(before, "resource", "config"):
        _check_resources(entries)


def _check_queues(queues: Mapping[str, object]) -> None:
    for name, table in queues.items():
        if isinstance(table, dict) and "parent" in table and not site_environ.has(changes.VIRTUAL_QUEUES):
            since = changes.VIRTUAL_QUEUES.since
            text = f"queues.{name}.parent defines a virtual queue, which flux-core rejects before {since}"
            raise FluxError(errno.EINVAL, f"{text}; if your site is newer, change pytest-flux.flux-version")


def _check_resources(entries: object) -> None:
    from pytest_flux.protocol.resource_set import find_host_with_repeats

    try:
        host = find_host_with_repeats(entries)
    except ProtocolError:
        # The resource module reports malformed entries.
        return
    if host is not None:
        text = f"resource.config assigns a core or GPU to {host} more than once; list each one once"
        raise FluxError(errno.EEXIST, text)
