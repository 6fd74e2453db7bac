"""``hosts=``: give the nodes in the resource set the names of their brokers.

flux-core names the resources that it discovers after the machine, whatever the brokers are called. So we discover
them first, and an rc script puts the result into the KVS. Unlike a configuration, that is invisible to tests, and
does not override resources that they load themselves. Embedded brokers use the names anyway.

The names do not resolve, and ``--requires=host:`` matches none of them inside `flux batch` or `flux alloc`. With
``wrap=`` and without ``cores=``, the nodes keep the machine's name, so ``wrap="env"`` avoids both of these
limits. Configured and saved resources keep their own names. If ``resource.config`` lists the names of
``hosts=``, the nodes are drained without ``resource.noverify``. A test that reloads the module ``resource`` with
other names must pass ``noverify`` too.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.environment import scratch, topology
from pytest_flux.launcher.counts import find_other_source, read_sources
from pytest_flux.launcher.scheduler import add_startup_scripts
from pytest_flux.launcher.spec import LaunchError, hostnames
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.resource_set import Node, ResourceSet
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec

_DISCOVERED = "discovered-topology.xml"


def with_named_resources(spec: LaunchSpec, engine: Engine) -> LaunchSpec:
    """Decide how the nodes get their names, unless the resources are configured. Raises LaunchError."""
    sources = read_sources(spec, os.environ)
    if sources is None or spec.recovery:
        return spec
    # A wrapper such as taskset may change what the brokers discover.
    if spec.hosts is None or find_other_source(spec, os.environ) or (spec.wrap and not spec.has_counts):
        return spec
    if engine.kind == "embedded":
        return spec._replace(has_named_nodes=True)
    node = _discover(spec, engine, norestrict=value_at(sources.config, "resource", "norestrict") is True)
    resources = ResourceSet({rank: node._replace(hostname=host) for rank, host in enumerate(hostnames(spec.hosts))})
    return spec._replace(has_named_nodes=True, named_resources=json.dumps(resources.encode()))


def export_node_names(environ: dict[str, str], spec: LaunchSpec, engine: Engine, rank: int, rundir: str) -> None:
    """Tell a broker that its nodes have their own names, and where to keep a topology with its name."""
    name = topology.FILE if spec.has_counts else _DISCOVERED
    path = topology.path_for_rank(f"{scratch.directory_of(rundir)}/{name}", rank)
    environ["PYTEST_FLUX_NAMED_NODES"] = json.dumps({"rundir": rundir, "R": spec.named_resources, "topology": path})
    if engine.kind != "embedded":
        add_startup_scripts("named-nodes", environ)


def _discover(spec: LaunchSpec, engine: Engine, *, norestrict: bool) -> Node:
    """The cores and GPUs that each real broker would find."""
    if not spec.has_counts and not norestrict:
        return ask_flux(engine, "hosts")
    cores = spec.cores or discovery.core_count(norestrict=norestrict and not spec.has_counts, obeys_quota=False)
    gpus = (1 << (spec.gpus or 0)) - 1 if spec.has_counts else ask_flux(engine, "hosts").gpus
    return Node("", (1 << cores) - 1, gpus)


def ask_flux(engine: Engine, setting: str) -> Node:
    """The node that an installed Flux finds on this machine. Raises LaunchError, which names ``setting``."""
    from pytest_flux.system.unpatched import subprocess

    prefix = engine.prefix(os.environ)
    command = [f"{prefix}/bin/flux" if prefix else "flux", "R", "encode", "--local"]
    done = subprocess.run(command, env=engine.apply(os.environ), stdin=subprocess.DEVNULL, capture_output=True)
    if done.returncode:
        raise LaunchError(f"{setting}: `{' '.join(command)}` failed: {os.fsdecode(done.stderr).strip()}")
    return ResourceSet.decode(json.loads(done.stdout)).nodes[0]
