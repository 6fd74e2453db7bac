"""Let real brokers start a site that excludes some of its nodes.

flux-core rejects ``resource.exclude`` for a rank that has no broker, and never marks a node as up if R has a gap
before it. So we remove these nodes from the configuration. Jobs get the same hosts, but later ranks move down.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.resource.config import configured_resources
from pytest_flux.launcher.cluster.nodes import entries_of, excluded_ranks
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.idset import encode_idset

if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec

_TABLE, _OVERRIDE = "resource=", "resource.exclude="


def without_excluded_nodes(spec: LaunchSpec) -> LaunchSpec:
    """Remove the excluded nodes that have no broker from a spec that ``with_cluster`` has made."""
    settings = [setting for setting in spec.conf if setting.startswith((_TABLE, _OVERRIDE))]
    if not settings or not all(setting.startswith(_OVERRIDE) for setting in settings[1:]):
        return spec
    try:
        table = json.loads(settings[0].removeprefix(_TABLE))
        text = settings[-1].removeprefix(_OVERRIDE).strip('"') if settings[1:] else table["exclude"]
        resources = configured_resources(table["config"])
        excluded = excluded_ranks(text, resources.hosts)
    except ValueError, KeyError, ProtocolError:
        # Nothing is excluded, or the user has overridden the site's value with one that the broker will reject.
        return spec
    size = spec.size or 1
    left = resources.without(rank for rank in excluded if rank >= size)
    if len(left) == len(resources):
        return spec
    table |= {
        "config": entries_of(left, left.hosts),
        "exclude": encode_idset(rank for rank in excluded if rank < size),
    }
    changed = {settings[0]: _TABLE + json.dumps(table, separators=(",", ":"))}
    hostlist = {f"hostlist={resources.nodelist}": f"hostlist={left.nodelist}"}
    return spec._replace(
        conf=tuple(changed.get(setting, setting) for setting in spec.conf if setting not in settings[1:]),
        setattrs=tuple(hostlist.get(setting, setting) for setting in spec.setattrs),
    )
