"""Choose the nodes, cores and GPUs of a job according to a match policy.

Fluxion gives every node or slot that fits a score made of ids, and takes the highest or the lowest. A node's id is
the number at the end of its host name, not its rank. The default policy, ``first``, scores only as many nodes as it
needs, and visits them in an order that depends on history (see ``Matcher.note``).
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator

from pytest_flux.embedded.broker.fluxion.ranking import best
from pytest_flux.protocol.resource_pool import Need
from pytest_flux.protocol.resource_set import Node, ResourceSet, ids_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.fluxion.options import MatchPolicy

Free = Callable[[int, Node], tuple[int, int]]
"""Returns the masks of the cores and GPUs of a rank that a job may use."""

_Slot = tuple[list[int], list[int]]
"""The ids of the cores and GPUs of one slot."""

_UNUSED = 2**63
_NODE_FACTOR = 10_000


class Matcher:
    """Chooses among ``resources``."""

    def __init__(self, resources: ResourceSet, policy: MatchPolicy) -> None:
        self._policy = policy
        self._nodes = resources.nodes
        self._ids = {rank: _host_number(node.hostname) for rank, node in self._nodes.items()}
        # Fluxion numbers the nodes, cores and GPUs in the order of R. The numbers break ties between nodes.
        self._serials: dict[int, int] = {}
        serial = 1
        for group in resources.groups:
            for rank in group.ranks:
                self._serials[rank] = serial
                serial += 1 + group.cores.bit_count() + group.gpus.bit_count()
        self._keys = {rank: (-_UNUSED, -serial, rank) for rank, serial in self._serials.items()}
        self._order = sorted(self._keys.values())

    def note(self, rank: int, free_cores: int) -> None:
        """Record that a job was given or promised a part of this node, which now has ``free_cores``.

        Policies that stop early visit unused nodes first, and then those that had the most free cores at their last
        use. Releasing resources does not change this order.
        """
        if self._policy.stops_early:
            del self._order[bisect_left(self._order, self._keys[rank])]
            self._keys[rank] = -free_cores, -self._serials[rank], rank
            insort(self._order, self._keys[rank])

    def match(self, need: Need, free: Free) -> dict[int, Node] | None:
        """Return the resources for a need by rank, or None if too few are free."""
        chosen = self._match_nodes(need, free) if need.nnodes else self._match_slots(need, free)
        if chosen is None:
            return None
        if need.exclusive or self._policy.is_exclusive:
            return {rank: self._nodes[rank] for rank in sorted(chosen)}
        return {rank: self._node_of(rank, chosen[rank]) for rank in sorted(chosen)}

    def _match_nodes(self, need: Need, free: Free) -> dict[int, list[_Slot]] | None:
        per_node = need.nslots // need.nnodes
        found = []
        for rank, cores, gpus in self._candidates(need, per_node, free):
            found.append((rank, cores, gpus))
            if self._policy.stops_early and len(found) == need.nnodes:
                break
        if len(found) < need.nnodes:
            return None
        picked = (found[index] for index in self._best([self._ids[rank] for rank, _, _ in found], need.nnodes))
        return {rank: self._slots(need, cores, gpus, per_node) for rank, cores, gpus in picked}

    def _match_slots(self, need: Need, free: Free) -> dict[int, list[_Slot]] | None:
        found: list[tuple[int, _Slot]] = []
        for rank, cores, gpus in self._candidates(need, 1, free):
            most = need.nslots if self._policy.stops_early else None
            found += ((rank, slot) for slot in self._slots(need, cores, gpus, most))
            if self._policy.stops_early and len(found) >= need.nslots:
                break
        if len(found) < need.nslots:
            return None
        chosen: dict[int, list[_Slot]] = {}
        for index in self._best([self._score(rank, slot) for rank, slot in found], need.nslots):
            chosen.setdefault(found[index][0], []).append(found[index][1])
        return chosen

    def _candidates(self, need: Need, slots: int, free: Free) -> Iterator[tuple[int, int, int]]:
        """Yield the rank and the free cores and GPUs of each node that has room for ``slots``."""
        is_whole = need.exclusive or self._policy.is_exclusive
        for rank in (key[2] for key in self._order) if self._policy.stops_early else self._serials:
            node = self._nodes[rank]
            cores, gpus = free(rank, node)
            if cores.bit_count() < slots * need.cores_per_slot or gpus.bit_count() < slots * need.gpus_per_slot:
                continue
            if not is_whole or (cores, gpus) == node[1:]:
                yield rank, cores, gpus

    def _slots(self, need: Need, cores: int, gpus: int, most: int | None) -> list[_Slot]:
        """Divide the free cores and GPUs of a node into at most ``most`` slots, preferred ids first."""
        step = -1 if self._policy.prefers_high else 1
        core_ids, gpu_ids = ids_of(cores)[::step], ids_of(gpus)[::step]
        ncores, ngpus = need.cores_per_slot, need.gpus_per_slot
        count = min(len(core_ids) // ncores, len(gpu_ids) // ngpus if ngpus else _UNUSED, most or _UNUSED)
        return [(core_ids[i * ncores : (i + 1) * ncores], gpu_ids[i * ngpus : (i + 1) * ngpus]) for i in range(count)]

    def _score(self, rank: int, slot: _Slot) -> int:
        ids = slot[0] + slot[1]
        if not self._policy.is_node_centric:
            return sum(ids)
        node_score = self._ids[rank] * _NODE_FACTOR + abs(self._serials[rank] % _NODE_FACTOR - 1)
        return sum(ids) + len(ids) * node_score

    def _best(self, scores: list[int], count: int) -> list[int]:
        return best([-score for score in scores] if self._policy.prefers_high else scores, count)

    def _node_of(self, rank: int, slots: list[_Slot]) -> Node:
        cores = sum(1 << core for ids, _ in slots for core in ids)
        gpus = sum(1 << gpu for _, ids in slots for gpu in ids)
        return Node(self._nodes[rank].hostname, cores, gpus)


def _host_number(hostname: str) -> int:
    """Return the number at the end of a host name, or -1."""
    digits = hostname[len(hostname.rstrip("0123456789")) :]
    return int(digits) if digits else -1
