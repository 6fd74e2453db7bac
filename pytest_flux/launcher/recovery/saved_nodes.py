"""Give a restarted test instance the nodes that it was saved with.

Brokers compare the saved resources with the machine, and drain their nodes if a name differs or something is missing.
That drain would be saved too, so one restart without ``cores=``, ``gpus=`` or ``hosts=`` would spoil all later ones.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.launcher.counts import configured_resources, read_sources, saved_resources
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.literals import MAX_TEST_CORES, MAX_TEST_GPUS
from pytest_flux.system.sockets import gethostname
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec
    from pytest_flux.protocol.resource_set import Node


def with_saved_nodes(spec: LaunchSpec, engine: Engine) -> LaunchSpec:
    """Take the names and counts of the nodes from the saved state, unless the resources are configured."""
    sources = read_sources(spec, os.environ)
    if sources is None or spec.sysconfig or configured_resources(sources):
        return spec
    nodes = saved_resources(sources).nodes.values()
    if not nodes:
        return spec
    is_named = {node.hostname.partition(".")[0] for node in nodes} != {gethostname().partition(".")[0]}
    spec = spec._replace(wants_named_nodes=False, has_named_nodes=is_named)
    if spec.has_counts:
        return spec
    return _with_counts(spec, engine, nodes, norestrict=value_at(sources.config, "resource", "norestrict") is True)


def _with_counts(spec: LaunchSpec, engine: Engine, nodes: Collection[Node], *, norestrict: bool) -> LaunchSpec:
    """Generate a topology only if the machine lacks something, because tasks are not bound in a generated one."""
    cores = max(node.cores.bit_length() for node in nodes)
    gpus = max(node.gpus.bit_length() for node in nodes)
    has_cores = cores <= discovery.core_count(norestrict=norestrict, obeys_quota=engine.kind == "embedded")
    has_gpus = gpus <= discovery.gpu_count(norestrict=norestrict)
    # Embedded brokers may be forks of this process, and must not inherit what it has found.
    discovery.forget()
    if (has_cores and has_gpus) or cores > MAX_TEST_CORES or gpus > MAX_TEST_GPUS:
        return spec
    return spec._replace(cores=cores, gpus=gpus)
