"""Describe the nodes of a site as fake nodes that have the same ranks as on the site."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from pytest_flux.embedded.broker.resource.config import configured_resources
from pytest_flux.launcher.cluster.counts import check_counts
from pytest_flux.launcher.cluster.files import Document, Site, read_documents
from pytest_flux.launcher.cluster.mistakes import check, error_at
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_host_ranges, encode_hostlist, expand
from pytest_flux.protocol.idset import decode_ranges, encode_idset
from pytest_flux.protocol.limits import MAX_NODES, Budget
from pytest_flux.protocol.resource_set import ResourceSet, text_of
from pytest_flux.system.unpatched import os

_SAVE_R = "run 'flux resource R > R' on the site, and put that file next to the configuration"


def with_fake_nodes(site: Site, config: dict[str, Any]) -> dict[str, Any]:
    """Add the site's nodes to ``config``, which lacks the site-only settings. Raises LaunchError."""
    table, fake = config.get("resource", {}), config.get("fake-resources", {})
    if not isinstance(table, dict) or not isinstance(fake, dict):
        return config
    if fake and "config" not in table and site.resource_set is None:
        return {**config, "fake-resources": {**fake, "start-queues": True}}
    order = _bootstrap_hosts(site)
    if "config" in table and site.resource_set is None:
        try:
            hosts = configured_resources(table["config"]).hosts
        except ProtocolError:
            check_counts(site)
            check(site, config)
            raise
        if order and order != hosts:
            _check_same_hosts(site, order, hosts)
            # Hosts get their ranks in the order in which they first appear.
            table = {**table, "config": [{"hosts": encode_hostlist(order)}, *table["config"]]}
        count = len(hosts)
    else:
        table, count = _from_resource_set(site, site.resource_set or _find_resource_set(site), table, order)
    return {**config, "resource": table, "fake-resources": {"nnodes": count, "start-queues": True}}


def _bootstrap_hosts(site: Site) -> list[str]:
    """The hosts in ``bootstrap.hosts``, whose order determines the ranks; empty if there is no such key."""
    table = site.config.get("bootstrap")
    entries = table.get("hosts", []) if isinstance(table, dict) else []
    if not isinstance(entries, list):
        raise error_at(site, ("bootstrap", "hosts"), 'expected an array of tables, such as [{host = "node[1-4]"}]')
    hosts: list[str] = []
    budget = Budget("hosts in bootstrap.hosts", 2 * MAX_NODES)
    for index, entry in enumerate(entries):
        if not isinstance(entry, dict) or not isinstance(entry.get("host"), str):
            raise error_at(site, ("bootstrap", "hosts", index), 'expected a table such as {host = "node[1-4]"}')
        try:
            names = expand(decode_host_ranges(entry["host"]), limit=MAX_NODES)
            budget.spend(len(names))
        except ProtocolError as error:
            raise error_at(site, ("bootstrap", "hosts", index, "host"), str(error)) from None
        hosts += names
    return list(dict.fromkeys(hosts))


def _check_same_hosts(site: Site, order: list[str], hosts: list[str]) -> None:
    for listed, known, text in ((hosts, set(order), "lacks"), (order, set(hosts), "has no resources for")):
        if missing := [host for host in listed if host not in known]:
            raise error_at(site, ("bootstrap", "hosts"), f"the list {text} {encode_hostlist(missing)[:200]}")


def _find_resource_set(site: Site) -> Document:
    """Read the R that ``resource.path`` names. A copy next to the configuration, or above its ``conf.d``, wins."""
    path = site.config.get("resource", {}).get("path")
    naming = site.defining(("resource", "path")) or next(iter(site.documents), None)
    names = [os.path.basename(path)] if isinstance(path, str) else []
    directory = os.path.dirname(os.path.abspath(naming.path)) if naming else ""
    places = [directory, os.path.dirname(directory)] if directory.endswith("/conf.d") else [directory]
    candidates = [os.path.join(place, name) for name in (*names, "R", "R.json") for place in places if naming]
    if isinstance(path, str):
        candidates.append(os.path.join(directory, path))
    for candidate in filter(os.path.isfile, candidates):
        documents = read_documents(candidate)
        site.mark_used(candidate)
        if len(documents) != 1 or not documents[0].is_resource_set:
            raise LaunchError(f"{candidate}:1: expected a resource set: {_SAVE_R}")
        return documents[0]
    if path is not None:
        raise error_at(site, ("resource", "path"), f"{path!r} does not exist here: {_SAVE_R}")
    check(site, {name: table for name, table in site.config.items() if name not in ("resource", "job-manager")})
    raise LaunchError(f"{site.name}: the configuration has no nodes: add [[resource.config]], or {_SAVE_R}")


def _from_resource_set(
    site: Site, document: Document, table: dict[str, Any], order: list[str]
) -> tuple[dict[str, Any], int]:
    """The table ``[resource]`` for an R, and the number of nodes.

    ``flux resource R`` omits excluded nodes. Each gets a placeholder if its name is unknown, so that the other
    nodes keep their ranks.
    """
    where = f"{document.path}:{document.line}"
    try:
        resources = ResourceSet.decode(document.value)
    except ProtocolError as error:
        raise LaunchError(f"{where}: {error}") from None
    hosts = resources.hosts
    if not hosts or len(set(hosts)) < len(resources):
        raise LaunchError(f"{where}: execution.nodelist: expected a different host name for each rank")
    if max(resources) >= MAX_NODES:
        raise LaunchError(f"{where}: execution.R_lite: rank {max(resources)} exceeds the limit of {MAX_NODES} nodes")
    present = set(hosts)
    if order:
        _check_same_hosts(site, [host for host in order if host in present], hosts)
    else:
        order = _guess_order(resources, table)
    entries = entries_of(resources, order)
    absent = [rank for rank, host in enumerate(order) if host not in present]
    if absent:
        entries.append({"hosts": encode_hostlist(order[rank] for rank in absent), "cores": "0"})
    table = {**table, "config": entries}
    if absent or "exclude" in table:
        table["exclude"] = encode_idset({*absent, *_read_exclude_setting(site, table.get("exclude", ""), order)})
    return table, len(order)


def entries_of(resources: ResourceSet, order: list[str]) -> list[dict[str, Any]]:
    """The ``[[resource.config]]`` for these resources. Hosts get their ranks in this order."""

    def names(ranks: list[int]) -> str:
        return encode_hostlist(resources.nodes[rank].hostname for rank in ranks)

    entries: list[dict[str, Any]] = [{"hosts": encode_hostlist(order)}]
    for group in resources.groups:
        ids = {"cores": text_of(group.cores), "gpus": text_of(group.gpus)}
        entries.append({"hosts": names(group.ranks), **{kind: text for kind, text in ids.items() if text}})
    for name, ranks in sorted(resources.properties.items()):
        entries.append({"hosts": names(sorted(ranks)), "properties": [name]})
    return entries


def excluded_ranks(text: str, order: list[str]) -> list[int]:
    """The ranks that ``resource.exclude`` names, except those that R has already omitted. Raises ProtocolError."""
    try:
        return [rank for first, last in decode_ranges(text) for rank in range(first, min(last + 1, len(order)))]
    except ProtocolError:
        hosts = set(expand(decode_host_ranges(text), limit=MAX_NODES))
    return [rank for rank, host in enumerate(order) if host in hosts]


def placeholder(rank: int) -> str:
    """The name for an excluded host whose real name is unknown."""
    return f"excluded{rank}"


def _guess_order(resources: ResourceSet, table: dict[str, Any]) -> list[str]:
    """The hosts by rank. The names of those that R omits come from ``[resource]``, if it has them."""
    nodes = resources.nodes
    with suppress(ProtocolError):
        hosts = configured_resources(table.get("config")).hosts
        if all(rank < len(hosts) and hosts[rank] == node.hostname for rank, node in nodes.items()):
            return hosts
    absent = [rank for rank in range(max(nodes)) if rank not in nodes]
    names = [placeholder(rank) for rank in absent]
    exclude = table.get("exclude")
    if isinstance(exclude, str) and exclude[:1].isalpha():
        with suppress(ProtocolError):
            excluded = list(dict.fromkeys(expand(decode_host_ranges(exclude), limit=MAX_NODES)))
            if len(excluded) == len(absent) and set(excluded).isdisjoint(resources.hosts):
                names = excluded
    by_rank = dict(zip(absent, names, strict=True)) | {rank: node.hostname for rank, node in nodes.items()}
    return [by_rank[rank] for rank in sorted(by_rank)]


def _read_exclude_setting(site: Site, text: object, order: list[str]) -> list[int]:
    if not isinstance(text, str):
        raise error_at(site, ("resource", "exclude"), f"expected a string of ranks or hosts, got {text!r}")
    try:
        return excluded_ranks(text, order)
    except ProtocolError as error:
        raise error_at(site, ("resource", "exclude"), str(error)) from None
