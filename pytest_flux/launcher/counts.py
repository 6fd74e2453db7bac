"""``--test-cores`` and ``--test-gpus``: make each broker offer these counts, whatever the machine has.

Brokers discover their resources in a generated topology (see ``environment/topology.py``). They prefer configured
and saved resources to discovered ones, so the counts cannot be combined with those.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.environment import scratch, topology
from pytest_flux.launcher.broker_options import all_attributes, parse_broker_options
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.hwloc import encode_topology
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec

_RESOURCE_KEYS = ("fake-resources", "resource.config", "resource.path")


class Source(NamedTuple):
    """Something else that determines the resources, and the counts that a broker must find in order to use them."""

    description: str
    cores: int | None = None
    gpus: int | None = None


class Sources(NamedTuple):
    """The ``config`` of a launch and its ``path``, and the ``attribute`` that names the saved ``state``."""

    path: str | None
    config: dict[str, Any]
    attribute: str
    state: str


def write_topology(spec: LaunchSpec, engine: Engine, rundir: str) -> None:
    """Write the topology for the counts of a spec into the scratch directory of ``rundir``. Raises OSError."""
    cores = _cores_of(spec, is_embedded=engine.kind == "embedded")
    with open(f"{scratch.directory_of(rundir)}/{topology.FILE}", "w", encoding="utf-8") as file:
        file.write(encode_topology(cores, spec.gpus or 0))


def _cores_of(spec: LaunchSpec, *, is_embedded: bool) -> int:
    cores = spec.cores or discovery.core_count(obeys_quota=is_embedded)
    # Embedded brokers may be forks of this process, and must not inherit what it has found.
    discovery.forget()
    return cores


def check_counts(spec: LaunchSpec, environ: Mapping[str, str]) -> None:
    """Raise LaunchError if the counts on the command line of `flux-start` would have no effect."""
    if source := find_other_source(spec, environ):
        counts = {"cores": spec.cores, "gpus": spec.gpus}
        given = " ".join(f"--test-{name}={count}" for name, count in counts.items() if count is not None)
        raise LaunchError(f"{given}: the resources already come from {source.description}; remove one of the two")


def find_other_source(spec: LaunchSpec, environ: Mapping[str, str]) -> Source | None:
    """What would override the counts of a spec. Invalid options and files are left for the broker to report."""
    if spec.recovery:
        return Source("the state that the recovery opens")
    if spec.sysconfig:
        return Source("the configuration of the system instance")
    sources = read_sources(spec, environ)
    if sources is None:
        return None
    if key := configured_resources(sources):
        return Source(f"the cluster or the configuration ({key})")
    # The engine has not been chosen yet.
    wanted = {(_cores_of(spec, is_embedded=each), spec.gpus or 0) for each in (True, False)}
    for node in saved_resources(sources).nodes.values():
        cores, gpus = node.cores.bit_count(), node.gpus.bit_count()
        if (cores, gpus) not in wanted:
            return Source(
                f"{sources.attribute}={sources.state}, which was saved with cores={cores}, gpus={gpus}", cores, gpus
            )
    return None


def configured_resources(sources: Sources) -> str | None:
    """The key of the configuration that defines the resources, if there is one."""
    return next((key for key in _RESOURCE_KEYS if value_at(sources.config, *key.split(".")) is not None), None)


def read_sources(spec: LaunchSpec, environ: Mapping[str, str]) -> Sources | None:
    """Find the configuration and the saved state of a spec. None if the options for the broker are invalid."""
    options = parse_broker_options(spec)
    if options is None:
        return None
    path = spec.config_path or options.get("config-path") or environ.get("FLUX_CONF_DIR")
    attributes = all_attributes(spec)
    # An archive replaces the database of the statedir.
    name = "statedir" if attributes.get("content.restore", "auto") == "auto" else "content.restore"
    return Sources(path, _read_config(path, (*options.all("conf"), *spec.conf)), name, attributes.get(name, ""))


def _read_config(path: str | None, values: Iterable[str]) -> dict[str, Any]:
    from pytest_flux.embedded.broker.core.config import ConfigError, load_config, update_config

    config: dict[str, Any] = {}
    with contextlib.suppress(ConfigError):
        if path and not _is_stream(path):
            config = load_config(path)
        for value in values:
            if not _is_stream(value):
                update_config(config, value)
    return config


def saved_resources(sources: Sources) -> ResourceSet:
    """The resources in the saved state; empty if there are none."""
    path = sources.state
    if os.path.exists(path) and not _is_stream(path):
        from pytest_flux.embedded.postmortem import open_dump

        with contextlib.suppress(OSError, ValueError), open_dump(path) as dump:
            return ResourceSet.decode(dump.kvs.get_json("resource.R"))
    return ResourceSet()


def _is_stream(path: str) -> bool:
    """Whether reading this file would take its content away from the broker."""
    return os.path.exists(path) and not (os.path.isfile(path) or os.path.isdir(path))
