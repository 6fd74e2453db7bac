"""``hosts=``: give the nodes in the resource set the names of their brokers.

flux-core names the resources that it discovers after the machine, whatever the brokers are called. So we discover
them first, and configure the result. Embedded brokers get the same configuration, so that tests see no difference.
"""

from __future__ import annotations

import json

from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.launcher.counts import find_other_source, read_sources, saved_resources
from pytest_flux.launcher.spec import LaunchError, hostnames
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.release_features import CONF
from pytest_flux.protocol.resource_set import Node, ResourceSet
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec

# A broker that verifies its resources drains its node if the name is not the machine's.
_NOVERIFY = "resource.noverify=true"


def with_named_resources(spec: LaunchSpec, engine: Engine) -> LaunchSpec:
    """Set ``resources``, unless the brokers will use saved or configured ones. Raises LaunchError."""
    sources = read_sources(spec, os.environ)
    if sources is None or spec.recovery or (sources.path and engine.lacks(CONF, os.environ)):
        # Brokers without --conf cannot add to a configuration file.
        return spec
    hosts, saved = hostnames(spec.hosts or ""), saved_resources(sources)
    if saved.nodes:
        is_named = [node.hostname for node in saved.nodes.values()] == list(hosts)
        return spec._replace(conf=(_NOVERIFY, *spec.conf)) if is_named else spec
    # A wrapper such as taskset may change what the brokers discover.
    if find_other_source(spec, os.environ) or (spec.wrap and not spec.has_counts):
        return spec
    node = _discover(spec, engine, norestrict=value_at(sources.config, "resource", "norestrict") is True)
    resources = ResourceSet({rank: node._replace(hostname=host) for rank, host in enumerate(hosts)})
    return spec._replace(resources=json.dumps(resources.encode()), conf=(*spec.conf, _NOVERIFY))


def _discover(spec: LaunchSpec, engine: Engine, *, norestrict: bool) -> Node:
    """The cores and GPUs that each broker would find."""
    is_embedded = engine.kind == "embedded"
    if not is_embedded and not spec.has_counts and not norestrict:
        return _ask_flux(engine)
    cores = spec.cores or discovery.core_count(norestrict=norestrict and not spec.has_counts, obeys_quota=is_embedded)
    if spec.has_counts:
        gpus = (1 << (spec.gpus or 0)) - 1
    else:
        gpus = (1 << discovery.gpu_count(norestrict=norestrict)) - 1 if is_embedded else _ask_flux(engine).gpus
    # Embedded brokers may be forks of this process, and must not inherit what it has found.
    discovery.forget()
    return Node("", (1 << cores) - 1, gpus)


def _ask_flux(engine: Engine) -> Node:
    from pytest_flux.system.unpatched import subprocess

    prefix = engine.prefix(os.environ)
    command = [f"{prefix}/bin/flux" if prefix else "flux", "R", "encode", "--local"]
    done = subprocess.run(command, env=engine.apply(os.environ), stdin=subprocess.DEVNULL, capture_output=True)
    if done.returncode:
        raise LaunchError(f"hosts: `{' '.join(command)}` failed: {os.fsdecode(done.stderr).strip()}")
    return ResourceSet.decode(json.loads(done.stdout)).nodes[0]
