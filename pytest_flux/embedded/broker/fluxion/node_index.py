"""Sets of nodes as bit masks, so that a match never visits a node that it does not take.

Bit N of a mask is the node at position N. Positions ascend with the match policy's preference, so the best node of a
set is its highest bit. Combining two sets of 11,000 nodes takes less time than visiting one node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from pytest_flux.embedded.broker.fluxion.options import MatchPolicy
from pytest_flux.embedded.broker.jobs.resource_pool import bits_of
from pytest_flux.protocol.hostlist import HostSet, decode_host_ranges, expand
from pytest_flux.protocol.idset import decode_ranges, in_ranges, merge_ranges
from pytest_flux.protocol.resource_set import ResourceSet

_NODE_FACTOR = 10_000
_WINDOW = 256
"""The number of bits that are cut from a long mask at a time, to read them from a short one."""


class NodeIndex:
    """The position of each node of ``resources``, and the numbers that Fluxion scores it by.

    A node's *id* is the number at the end of its host name, not its rank. Its *serial* counts the nodes, cores and
    GPUs before it in R.
    """

    def __init__(self, resources: ResourceSet, policy: MatchPolicy) -> None:
        self.resources = resources
        self.nodes = resources.nodes
        self.ids = {rank: _host_number(node.hostname) for rank, node in self.nodes.items()}
        self.serials: dict[int, int] = {}
        serial = 1
        for group in resources.groups:
            for rank in group.ranks:
                self.serials[rank] = serial
                serial += 1 + group.cores.bit_count() + group.gpus.bit_count()
        self._ranks = list(self.serials)
        if not policy.stops_early:
            self._ranks.sort(key=self.score, reverse=not policy.prefers_high)
        self._positions = {rank: position for position, rank in enumerate(self._ranks)}
        self.everything = (1 << len(self._ranks)) - 1
        self._by_property: dict[str, int] = {}
        self._by_host: dict[str, list[int]] = {}

    def score(self, rank: int) -> int:
        """Return a node's share in the score of its cores and GPUs under a node-centric policy."""
        return self.ids[rank] * _NODE_FACTOR + abs(self.serials[rank] % _NODE_FACTOR - 1)

    def mask(self, ranks: Iterable[int]) -> int:
        """Return the mask of these ranks. Unknown ranks are ignored."""
        bits, shift = self.compact_mask(ranks)
        return bits << shift

    def compact_mask(self, ranks: Iterable[int]) -> tuple[int, int]:
        """Return a mask without its trailing zeros, and their number. This form takes less memory."""
        positions = sorted({self._positions[rank] for rank in ranks if rank in self._positions})
        shift = positions[0] if positions else 0
        return bits_of([position - shift for position in positions]), shift

    def ranks(self, mask: int) -> Iterator[int]:
        """Yield the ranks of a mask, the preferred ones first."""
        while mask:
            shift = max(mask.bit_length() - _WINDOW, 0)
            window = mask >> shift
            while window:
                position = window.bit_length() - 1
                yield self._ranks[shift + position]
                window ^= 1 << position
            mask &= (1 << shift) - 1

    def matching(self, constraint: dict[str, Any]) -> int:
        """Return the nodes that meet a valid constraint (RFC 31).

        Unlike in sched-simple, a host name is not a property, and an empty ``or`` matches nothing.
        """
        mask = self.everything
        for operator, values in constraint.items():
            if operator == "hostlist":
                mask &= self._of_hosts(values)
            elif operator == "ranks":
                mask &= self._of_ranks(values)
            elif operator == "properties":
                for name in values:
                    mask &= ~self._of_property(name[1:]) if name.startswith("^") else self._of_property(name)
            else:
                in_all, in_any = self.everything, 0
                for part in map(self.matching, values):
                    in_all, in_any = in_all & part, in_any | part
                mask &= {"and": in_all, "or": in_any, "not": ~in_all}[operator]
        return mask

    def _of_property(self, name: str) -> int:
        if name not in self._by_property and name in self.resources.properties:
            self._by_property[name] = self.mask(self.resources.properties[name])
        return self._by_property.get(name, 0)

    def _of_hosts(self, texts: list[str]) -> int:
        ranges = [found for text in texts for found in decode_host_ranges(text)]
        if sum(found.size for found in ranges) > len(self.nodes):
            hosts = HostSet(ranges)
            return self.mask(rank for rank, node in self.nodes.items() if node.hostname in hosts)
        if not self._by_host:
            for rank, node in self.nodes.items():
                self._by_host.setdefault(node.hostname, []).append(rank)
        return self.mask(rank for host in expand(ranges) for rank in self._by_host.get(host, ()))

    def _of_ranks(self, texts: list[str]) -> int:
        ranges = merge_ranges(found for text in texts for found in decode_ranges(text))
        if sum(last - first + 1 for first, last in ranges) > len(self.nodes):
            return self.mask(rank for rank in self.nodes if in_ranges(rank, ranges))
        return self.mask(rank for first, last in ranges for rank in range(first, last + 1))


def move_nodes(groups: dict[Any, int], mask: int, before: object, after: object) -> None:
    """Move nodes from one group of a partition to another. Empty groups are removed."""
    groups[before] ^= mask
    if not groups[before]:
        del groups[before]
    groups[after] = groups.get(after, 0) | mask


def _host_number(hostname: str) -> int:
    """Return the number at the end of a host name, or -1."""
    digits = hostname[len(hostname.rstrip("0123456789")) :]
    return int(digits) if digits else -1
