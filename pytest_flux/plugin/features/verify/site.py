"""The facts about an instance that decide whether it accepts a job, and which resources the job gets."""

from __future__ import annotations

import errno
import json
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.launcher.cluster.site_only import dropped_plugins, without_site_only
from pytest_flux.protocol.config_tables import queues_by_property
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.job_spool import ADMISSION_TABLES
from pytest_flux.protocol.release import FOLLOWED
from pytest_flux.protocol.resource_set import ResourceSet, children_text
from pytest_flux.protocol.schedulers import QMANAGER, RESOURCE

if TYPE_CHECKING:
    from pytest_flux.client import Flux


class Site(NamedTuple):
    """A top-level or nested instance.

    ``config`` contains the ADMISSION_TABLES. ``resources`` is the scheduler's R, or None if the scheduler is not one
    of Flux's own. ``match_policy`` is Fluxion's, or None for sched-simple. ``plugins`` are the site's validators,
    frobnicators and job manager plugins that cannot run here. ``entries`` is ``[[resource.config]]``.
    ``version`` is the release of flux-core that an embedded instance imitates.
    """

    config: dict[str, Any]
    resources: dict[str, Any] | None
    hostlist: str
    match_policy: str | None
    has_banks: bool
    plugins: Sequence[str] = ()
    is_pedantic: bool = False
    entries: list[dict[str, Any]] | None = None
    version: str = FOLLOWED


def ask_site(flux: Flux) -> Site:
    """Read a running instance, with requests that guests may send and that change nothing. Raises OSError.

    ``feasibility.check`` is of no use here: both sched-simple and Fluxion reserve it for the instance owner.
    """
    config = flux.rpc("config.get", {}, nodeid=0).get()
    status = flux.rpc("resource.status", {}, nodeid=0).get()
    resources = ResourceSet.decode(status["R"]).without(decode_idset(status["exclude"]))
    try:
        flux.rpc(f"{QMANAGER}.params", {}, nodeid=0).get()
        table = config.get(RESOURCE, {})
        policy = table.get("match-policy", table.get("policy", "first"))
    except FluxError as error:
        if error.errnum != errno.ENOSYS:
            raise
        policy = None
    usable = without_site_only(config)
    if "queues" in usable:
        usable["queues"] = queues_by_property(usable)
    return Site(
        {name: usable[name] for name in ADMISSION_TABLES if name in usable},
        ResourceSet(resources.nodes, resources.properties).encode(),
        flux.getattr("hostlist"),
        policy,
        has_banks="accounting" in config or "mf_priority" in json.dumps(config.get("job-manager")),
        plugins=dropped_plugins(config, usable),
    )


def find_drift(model: Site, actual: Site) -> Iterator[str]:
    """Describe each difference between the model of a site and the site itself."""
    ours, theirs = dict(_settings(model)), dict(_settings(actual))
    for name in ours | theirs:
        if ours.get(name) != theirs.get(name):
            yield f"{name}: {ours.get(name, 'not set')} here, {theirs.get(name, 'not set')} at the site"
    ours, theirs = _nodes(model), _nodes(actual)
    changes: dict[str, list[str]] = {}
    for host in ours | theirs:
        if ours.get(host) != theirs.get(host):
            change = f"{ours.get(host, 'absent')} here, {theirs.get(host, 'absent')} at the site"
            changes.setdefault(change, []).append(host)
    for change, hosts in changes.items():
        yield f"{encode_hostlist(hosts)}: {change}"


def _settings(site: Site) -> Iterator[tuple[str, str]]:
    yield "scheduler", f"Fluxion ({site.match_policy})" if site.match_policy else "sched-simple"
    yield "queues", json.dumps(sorted(site.config.get("queues", {})))
    yield from _flatten(site.config, "")


def _flatten(table: dict[str, Any], prefix: str) -> Iterator[tuple[str, str]]:
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield prefix + name, json.dumps(value)


def _nodes(site: Site) -> dict[str, str]:
    """The cores, GPUs and properties of each host."""
    resources = ResourceSet.decode(site.resources)
    return {
        node.hostname: " ".join([children_text(node.cores, node.gpus), *sorted(resources.properties_of(rank))])
        for rank, node in resources.nodes.items()
    }
