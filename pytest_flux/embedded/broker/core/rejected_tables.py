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
from pytest_flux.protocol.release import parse_release

_QUEUE_KEYS = {"parent": changes.VIRTUAL_QUEUES, "hosts": changes.QUEUE_HOSTS}


def check_tables(config: Mapping[str, Any], before: Mapping[str, Any]) -> None:
    """Check the tables that differ from the configuration ``before``. Raises FluxError."""
    if config.get("queues") != before.get("queues") and (found := find_newer_key(config, site_environ.version())):
        key, problem = found
        raise FluxError(errno.EINVAL, f"{'.'.join(key)}: {problem}")
    if config.get("exec") != before.get("exec") and site_environ.has(changes.SDEXEC_NEEDS_SERVICE):
        _check_sdexec(config)
    entries = value_at(config, "resource", "config")
    if entries and entries != value_at(before, "resource", "config"):
        _check_resources(entries)


def find_newer_key(config: Mapping[str, Any], version: str) -> tuple[tuple[str, ...], str] | None:
    """The first key of a queue that this version of flux-core lacks, and the message for it."""
    queues = config.get("queues")
    if not isinstance(queues, dict):
        return None
    for key, change in _QUEUE_KEYS.items():
        names = [name for name, table in queues.items() if value_at(table, key) is not None]
        if names and not change.is_in(parse_release(version)):
            problem = f"this key needs flux-core {change.since}, but the site has {version}"
            return ("queues", names[0], key), f"{problem}; if your site is newer, set pytest-flux.flux-version"
    return None


def _check_sdexec(config: Mapping[str, Any]) -> None:
    service = value_at(config, "exec", "service") or "rexec"
    is_set = {
        "sdexec-properties": isinstance(value_at(config, "exec", "sdexec-properties"), dict),
        "sdexec-constrain-resources": value_at(config, "exec", "sdexec-constrain-resources") is True,
    }
    keys = [key for key in is_set if is_set[key]]
    if keys and service != "sdexec":
        raise FluxError(errno.EINVAL, f'exec.{keys[0]} requires exec.service="sdexec", got exec.service="{service}"')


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
