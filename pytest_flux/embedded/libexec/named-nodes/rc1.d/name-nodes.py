"""``hosts=`` on an installed Flux: store the resources that ``launcher/named_hosts.py`` has named.

`flux modprobe` executes this file after flux-core's own rc1.
"""

import json
import os
from typing import Any

import flux.kvs
from flux.modprobe import task


def _order(context: Any) -> dict[str, Any]:  # noqa: ANN401 - Flux has no types
    """The launcher's order; empty for a nested instance, which may have inherited it."""
    order: dict[str, Any] = json.loads(os.environ.get("PYTEST_FLUX_NAMED_NODES", "{}"))
    return order if order.get("rundir") == context.attr_get("rundir") else {}


def setup(context: Any) -> None:  # noqa: ANN401
    """A broker that verifies its resources drains its node if the name is not the machine's."""
    if _order(context):
        context.setopt("resource", "noverify")


@task("pytest-flux-node-names", ranks="0", after=["kvs"], before=["resource"])  # type: ignore[untyped-decorator]
def store_resources(context: Any) -> None:  # noqa: ANN401
    """The resource module takes R from the KVS instead of discovering it, as after a restart."""
    resources = _order(context).get("R")
    if resources and not flux.kvs.exists(context.handle, "resource.R"):
        flux.kvs.put(context.handle, "resource.R", json.loads(resources))
        flux.kvs.commit(context.handle)
