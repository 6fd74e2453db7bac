"""The nodes of queues that name their hosts (RFC 33; flux-core's resource/queue_membership.c).

``queues.NAME.hosts`` gives those nodes the property ``+NAME``, which the queue then requires. The properties are
derived whenever the resources are defined, and never stored, so that a changed queue leaves nothing behind.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pytest_flux.protocol.config_tables import ALL_HOSTS, membership_property, queue_hosts
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_host_ranges, encode_hostlist, expand
from pytest_flux.protocol.limits import MAX_IDS, MAX_NODES, Budget
from pytest_flux.protocol.resource_set import ResourceSet


def with_membership(
    resources: ResourceSet, config: Mapping[str, Any], tolerate: Callable[[str], None] | None = None
) -> ResourceSet:
    """The resources with the property of each queue that names its hosts.

    Raises ProtocolError for an invalid host. With ``tolerate``, that function gets the message instead, and the queue
    has no nodes.
    """
    queues = queue_hosts(config)
    if not queues:
        return resources
    by_host: dict[str, list[int]] = {}
    for rank, node in resources.nodes.items():
        by_host.setdefault(node.hostname, []).append(rank)
    properties = dict(resources.properties)
    budget = Budget("hosts of all queues", MAX_IDS)
    for queue, hosts in queues.items():
        try:
            ranks = frozenset(resources) if hosts == ALL_HOSTS else _ranks_of(hosts, by_host)
            budget.spend(len(ranks))
        except ProtocolError as error:
            text = f"error applying [queues.{queue}] hosts: {error}"
            if tolerate is None:
                raise ProtocolError(text) from None
            tolerate(text)
        else:
            name = membership_property(queue)
            properties[name] = properties.get(name, frozenset()) | ranks
    return ResourceSet(
        resources.nodes,
        properties,
        starttime=resources.starttime,
        expiration=resources.expiration,
        scheduling=resources.scheduling,
    )


def parse_hosts(text: str) -> list[str]:
    """The distinct hosts in the host list of a queue. Raises ProtocolError if it is malformed or empty."""
    expected = f'expected "{ALL_HOSTS}" or hosts such as "node[1-4]", got {text!r:.80}'
    try:
        hosts = expand(decode_host_ranges(text), limit=MAX_NODES)
    except ProtocolError as error:
        raise ProtocolError(f"{expected}: {error}") from None
    if not hosts:
        raise ProtocolError(expected)
    return list(dict.fromkeys(hosts))


def _ranks_of(text: str, by_host: Mapping[str, list[int]]) -> frozenset[int]:
    hosts = parse_hosts(text)
    if unknown := [host for host in hosts if host not in by_host]:
        valid = encode_hostlist(filter(None, by_host))
        raise ProtocolError(f"invalid hosts: {encode_hostlist(unknown)[:200]}; valid hosts: {valid[:200]}")
    return frozenset(rank for host in hosts for rank in by_host[host])
