"""Adapt ``queues.NAME.hosts`` where an instance lacks some of the site's hosts, or its broker lacks the key."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.resource.config import configured_resources, decode_config
from pytest_flux.embedded.broker.resource.membership import parse_hosts, with_membership
from pytest_flux.launcher.cluster.mistakes import resource_entries
from pytest_flux.launcher.cluster.nodes import entries_of, placeholder
from pytest_flux.launcher.counts import read_sources
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.config_tables import (
    ALL_HOSTS,
    by_property,
    check_policy,
    membership_property,
    queue_hosts,
    queues_by_property,
)
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_host_ranges, encode_hostlist, expand
from pytest_flux.protocol.idset import decode_ranges
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.limits import MAX_IDS, MAX_NODES, Budget

if TYPE_CHECKING:
    from pytest_flux.launcher.cluster.files import Site
    from pytest_flux.launcher.spec import LaunchSpec


def with_captured_hosts(site: Site, config: dict[str, Any]) -> dict[str, Any]:
    """Fit the queues to nodes that come from a captured R. Mistakes are kept for the later check."""
    named, entries = queue_hosts(config), resource_entries(config)
    if not named or not entries:
        return config
    try:
        check_policy(config)
        hosts = configured_resources(entries).hosts
    except ProtocolError:
        return config
    queues = dict(config["queues"])
    excluded = _ExcludedHosts(site, hosts)
    for name, text in named.items():
        with suppress(ProtocolError):
            remaining = excluded.remove_from(name, text)
            # A queue cannot name no hosts, but it can require a property that no node has.
            queues[name] = {**queues[name], "hosts": remaining} if remaining else by_property(name, queues[name])
    # A captured R already has the properties, but a later file may have changed the hosts.
    derived = set(map(membership_property, named))
    resource = {**config["resource"], "config": [_without(entry, derived) for entry in entries]}
    return {**config, "queues": queues, "resource": resource}


def with_queue_properties(spec: LaunchSpec, whole: LaunchSpec) -> LaunchSpec:
    """Replace the key by properties and ``requires``. ``spec`` may lack nodes of ``whole``. Raises LaunchError."""
    config = _config_of(whole)
    if not queue_hosts(config):
        return spec
    try:
        check_policy(config)
        resources, kept = decode_config(config).resources, decode_config(_config_of(spec)).resources
        assert resources is not None
        assert kept is not None
        hosts = set(kept.hosts)
        ranks = [rank for rank, node in resources.nodes.items() if node.hostname in hosts]
        members = with_membership(resources, config).select(ranks)
    except ProtocolError as error:
        raise LaunchError(str(error)) from None
    changed = {"queues": queues_by_property(config), "resource.config": entries_of(members, kept.hosts)}
    conf = (f"{key}={json.dumps(value, separators=(',', ':'))}" for key, value in changed.items())
    return spec._replace(conf=(*spec.conf, *conf))


def _config_of(spec: LaunchSpec) -> dict[str, Any]:
    sources = read_sources(spec, {})
    return {} if sources is None else sources.config


def _without(entry: dict[str, Any], properties: set[str]) -> dict[str, Any]:
    if "properties" not in entry:
        return entry
    return {**entry, "properties": [name for name in entry["properties"] if name not in properties]}


class _ExcludedHosts:
    """The hosts that a captured R lacks because they are excluded, but that queues may name.

    If those are excluded by rank, we know only their number, and accept that many unknown names in the capture.
    """

    def __init__(self, site: Site, hosts: list[str]) -> None:
        self._present = set(hosts)
        self._budget = Budget("hosts of all queues", MAX_IDS)
        # The first value is that of the capture. Later files do not change what its R lacks.
        values = (document.value for document in site.documents)
        self._capture = next((each for each in values if isinstance(value_at(each, "resource", "exclude"), str)), {})
        exclude = value_at(self._capture, "resource", "exclude") or ""
        self._absent: set[str] = set()
        self._max_absent = sum(host == placeholder(rank) for rank, host in enumerate(hosts))
        try:
            self._max_absent += sum(max(0, high + 1 - max(low, len(hosts))) for low, high in decode_ranges(exclude))
        except ProtocolError:
            with suppress(ProtocolError):
                self._absent = set(expand(decode_host_ranges(exclude), limit=MAX_NODES)) - self._present

    def remove_from(self, queue: str, text: str) -> str:
        """The host list of a queue without these hosts. Raises ProtocolError."""
        if text == ALL_HOSTS:
            return text
        named = parse_hosts(text)
        self._budget.spend(len(named))
        absent = self._absent | {host for host in named if host not in self._present}
        # The site's Flux has checked the names in the capture, but one in a later file may be misspelled.
        if text == value_at(self._capture, "queues", queue, "hosts") and len(absent) <= self._max_absent:
            self._absent = absent
        if self._absent.isdisjoint(named):
            return text
        return encode_hostlist(host for host in named if host not in self._absent)
