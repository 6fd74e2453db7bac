"""``hosts=`` on an installed Flux: use the resources that ``launcher/named_hosts.py`` has named.

`flux modprobe` executes this file after flux-core's own rc1.
"""

import json
import os
import re
from typing import Any
from xml.sax.saxutils import quoteattr

import flux.kvs
from flux.modprobe import task
from flux.resource import ResourceSet


def _settings(context: Any) -> dict[str, Any]:  # noqa: ANN401 - Flux has no types
    """The launcher's settings; empty for a nested instance, which may have inherited them."""
    # Without setenv, name_topology cannot work, and so a test that reloads the resource module would drain its nodes.
    if not hasattr(context, "setenv"):
        return {}
    settings: dict[str, Any] = json.loads(os.environ.get("PYTEST_FLUX_NAMED_NODES", "{}"))
    return settings if settings.get("rundir") == context.attr_get("rundir") else {}


def setup(context: Any) -> None:  # noqa: ANN401
    """A broker that verifies its resources drains its node if the name is not the machine's."""
    if _settings(context):
        context.setopt("resource", "noverify")


@task("pytest-flux-node-names", ranks="0", after=["kvs"], before=["resource"])  # type: ignore[untyped-decorator]
def store_resources(context: Any) -> None:  # noqa: ANN401
    """The resource module takes R from the KVS instead of discovering it, as after a restart."""
    resources = _settings(context).get("R")
    if resources and not flux.kvs.exists(context.handle, "resource.R"):
        flux.kvs.put(context.handle, "resource.R", json.loads(resources))
        flux.kvs.commit(context.handle)


@task("pytest-flux-topology-name", after=["resource"], needs=["resource"])  # type: ignore[untyped-decorator]
def name_topology(context: Any) -> None:  # noqa: ANN401
    """Put the node's name into the broker's topology, because a reloaded resource module verifies that name."""
    if not (settings := _settings(context)):
        return
    rank = context.rank
    try:
        [host] = ResourceSet(context.rpc("resource.get").get()["R"]).copy_ranks(str(rank)).nodelist
    except (OSError, ValueError):
        # The resources are being discovered after all, or do not include this rank.
        return
    topology = re.sub(r'<info name="HostName" [^>]*/>', "", context.rpc("resource.topo-get").get_str())
    name = f'<info name="HostName" value={quoteattr(host)}/>'
    topology = re.sub(r'<object type="Machine"[^>]*>', lambda machine: machine[0] + name, topology, count=1)
    path = settings["topology"]
    with open(path, "w", encoding="utf-8") as file:
        file.write(topology)
    context.setenv("FLUX_HWLOC_XMLFILE", path)
