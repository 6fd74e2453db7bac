"""Find the ranks of the nodes that a user names: by rank, host name, queue or job."""

from __future__ import annotations

import errno
import json
from collections.abc import Iterable
from typing import TYPE_CHECKING

from pytest_flux.client.hints import nearest
from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.resources import ResourceStatus, in_queue
from pytest_flux.protocol.config_tables import queue_table
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.hostlist import HostSet, decode_host_ranges
from pytest_flux.protocol.idset import decode_ranges, encode_ranges
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.client import Flux

Nodes = int | str | Iterable[int] | Iterable[str]
"""A rank, a host name, an idset such as ``"0-3"``, a hostlist such as ``"gpu[1-4]"``, or a list of ranks or hosts."""


def as_targets(nodes: Nodes) -> str:
    """Format nodes as an idset or a hostlist. Raises TypeError, and ValueError for a negative rank."""
    items = list(nodes) if isinstance(nodes, Iterable) and not isinstance(nodes, str) else [nodes]
    ranks = sorted({item for item in items if type(item) is int})
    if ranks and all(type(item) is int for item in items):
        if ranks[0] < 0:
            raise ValueError(f"invalid rank {ranks[0]}: expected an integer >= 0")
        return ",".join(map(str, ranks))
    if items and all(isinstance(item, str) and item for item in items):
        text = ",".join(map(str, items))
        try:
            # Releases differ in the idsets that they accept, but all accept the canonical form.
            return encode_ranges(decode_ranges(text))
        except ProtocolError:
            return text
    raise TypeError("expected a rank, a host name, or a list of either")


def read_status(flux: Flux) -> ResourceStatus:
    """The nodes of an instance, and which of them are drained or excluded."""
    with own_requests():
        return ResourceStatus(flux.rpc("resource.status", nodeid=0).get(), (), ())


def ranks_of_targets(resources: ResourceSet, targets: str) -> list[int]:
    """The ranks of an idset or a hostlist. Raises ValueError if one of the nodes does not exist."""
    try:
        ranges = decode_ranges(targets)
    except ProtocolError:
        return ranks_of_hosts(resources, targets)
    if not ranges:
        raise ValueError(f"{targets!r} contains no ranks")
    ranks = []
    for first, last in ranges:
        for rank in range(first, last + 1):
            if rank not in resources:
                raise ValueError(f"the instance has no rank {rank}; valid ranks: {resources.ranks}")
            ranks.append(rank)
    return ranks


def ranks_of_hosts(resources: ResourceSet, hostlist: str) -> list[int]:
    """The ranks of a hostlist; brokers may share a host. Raises ValueError if one of the hosts does not exist."""
    try:
        hosts = HostSet(decode_host_ranges(hostlist))
    except ProtocolError as error:
        raise ValueError(f"invalid hostlist {hostlist!r}: {error}") from None
    unknown = hosts.first_unknown(set(resources.hosts))
    ranks = [rank for rank, node in resources.nodes.items() if node.hostname in hosts]
    if unknown is not None or not ranks:
        raise ValueError(f"the instance has no host {unknown or hostlist!r}; valid hosts: {resources.nodelist[:200]}")
    return ranks


def ranks_of_queue(flux: Flux, name: str) -> list[int]:
    """The ranks on which the jobs of a queue may run. Raises ValueError if there are none."""
    config = flux.rpc("config.get", {}, nodeid=0).get()
    names = list(config.get("queues", ()))
    if name not in names:
        hint = nearest(str(name), names) if names else "the instance has no named queues"
        raise ValueError(f"no such queue: {hint}")
    status = read_status(flux)
    ranks = set(in_queue(status.resources, queue_table(config, name))) - status.exclude
    if not ranks:
        raise ValueError(f"the queue {name!r} has no nodes")
    return sorted(ranks)


def rank_of_job(flux: Flux, job_id: int, index: int | None) -> int:
    """The rank of the job's node with this index; by default, its last. Raises ValueError if there is none."""
    try:
        ranks = list(ResourceSet.decode(json.loads(flux.jobs.lookup(job_id, "R")["R"])))
    except FluxError as error:
        if error.errnum != errno.ENOENT:
            raise
        raise ValueError("the job has no nodes: wait until it runs, with job.wait('RUN')") from None
    return rank_at(ranks, -1 if index is None else index)


def rank_at(ranks: list[int], index: int) -> int:
    """The rank with this index among those of a job. Raises ValueError if there is none."""
    if not -len(ranks) <= index < len(ranks):
        raise ValueError(f"node={index} is out of range: the job has {len(ranks)} node(s), counted from 0")
    return ranks[index]
