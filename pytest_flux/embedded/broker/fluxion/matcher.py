"""Choose the nodes, cores and GPUs of a job according to a match policy.

Fluxion gives every node or slot that fits a score made of ids, and takes the highest or the lowest. We visit the
nodes in the order of their scores instead, and stop when no later one can win. Only if the last winner ties with the
first loser do all candidates matter (``ranking``). That is usual for slots under ``low`` and ``high``, and otherwise
takes two host names that end in the same number.

The default policy, ``first``, scores only as many nodes as it needs, and visits them in an order that depends on
history (see ``Matcher.note``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import islice

from pytest_flux.embedded.broker.fluxion.node_index import NodeIndex, move_nodes
from pytest_flux.embedded.broker.fluxion.options import MatchPolicy
from pytest_flux.embedded.broker.fluxion.ranking import best
from pytest_flux.embedded.broker.fluxion.timeline import Room
from pytest_flux.embedded.broker.jobs.resource_pool import Need, slots_in
from pytest_flux.protocol.resource_set import Node, ids_of, lowest

Free = Callable[[int], tuple[int, int]]
"""Returns the masks of the cores and GPUs of a rank that a job may use."""

_Offer = tuple[int, int, int]
"""A rank, and the masks of its free cores and GPUs."""

_UNUSED = 2**63


class Matcher:
    """Chooses among the nodes of ``index``."""

    def __init__(self, index: NodeIndex, policy: MatchPolicy) -> None:
        self._index = index
        self._policy = policy
        # Scores are negated where high ids are preferred, so that the lowest always wins.
        self._sign = -1 if policy.prefers_high else 1
        self._highest_id = max((group.cores | group.gpus for group in index.resources.groups), default=0).bit_length()
        self._noted: dict[int, int] = {}
        self._by_noted = {_UNUSED: index.everything}

    def note(self, free_cores: Mapping[int, int]) -> None:
        """Record that a job was given or promised a part of these ranks, which now have so many free cores.

        Policies that stop early visit unused nodes first, and then those that had the most free cores at their last
        use. Releasing resources does not change this order.
        """
        moves: dict[tuple[int, int], list[int]] = {}
        for rank, count in free_cores.items():
            moves.setdefault((self._noted.get(rank, _UNUSED), count), []).append(rank)
        self._noted.update(free_cores)
        for (before, after), ranks in moves.items():
            move_nodes(self._by_noted, self._index.mask(ranks), before, after)

    def room_for(self, need: Need) -> Room:
        """Return the room that a node must have to be of use for a need."""
        slots = need.nslots // need.nnodes if need.nnodes else 1
        is_whole = need.exclusive or self._policy.is_exclusive
        return Room(slots * need.cores_per_slot, slots * need.gpus_per_slot, is_whole)

    def fits(self, need: Need, candidates: int, free: Free) -> bool:
        """Whether ``match`` would find resources."""
        if candidates.bit_count() < need.nnodes:
            return False
        missing = need.nnodes or need.nslots
        for _, cores, gpus in self._offers(need, self._index.ranks(candidates), free):
            missing -= 1 if need.nnodes else slots_in(cores.bit_count(), gpus.bit_count(), need)
            if missing <= 0:
                return True
        return False

    def match(self, need: Need, candidates: int, free: Free) -> dict[int, Node] | None:
        """Return the resources for a need by rank, or None if too few of the nodes in ``candidates`` are free."""
        if candidates.bit_count() < need.nnodes or not (need.nnodes or self.fits(need, candidates, free)):
            return None
        offers = self._offers(need, self._visit(candidates), free)
        chosen = self._choose_nodes(need, offers) if need.nnodes else self._choose_slots(need, offers)
        if chosen is None:
            return None
        nodes = self._index.nodes
        if need.exclusive or self._policy.is_exclusive:
            return {rank: nodes[rank] for rank, _, _ in chosen}
        return {
            rank: Node(
                nodes[rank].hostname,
                self._preferred(cores, slots * need.cores_per_slot),
                self._preferred(gpus, slots * need.gpus_per_slot),
            )
            for (rank, cores, gpus), slots in chosen.items()
        }

    def _visit(self, candidates: int) -> Iterator[int]:
        for count in sorted(self._by_noted, reverse=True):
            yield from self._index.ranks(candidates & self._by_noted[count])

    def _offers(self, need: Need, ranks: Iterable[int], free: Free) -> Iterator[_Offer]:
        """Yield the nodes that have room for their share of a need."""
        least_cores, least_gpus, is_whole = self.room_for(need)
        for rank in ranks:
            cores, gpus = free(rank)
            has_enough = cores.bit_count() >= least_cores and gpus.bit_count() >= least_gpus
            if has_enough and (not is_whole or (cores, gpus) == self._index.nodes[rank][1:]):
                yield rank, cores, gpus

    def _choose_nodes(self, need: Need, offers: Iterator[_Offer]) -> dict[_Offer, int] | None:
        """Return the number of slots on each chosen node."""
        ids, found = self._index.ids, list(islice(offers, need.nnodes))
        if len(found) < need.nnodes:
            return None
        loser = None if self._policy.stops_early else next(offers, None)
        if loser is not None and ids[loser[0]] == ids[found[-1][0]]:
            found = self._in_order_of_r([*found, loser, *offers])
            found = [found[place] for place in best([self._sign * ids[offer[0]] for offer in found], need.nnodes)]
        return dict.fromkeys(found, need.nslots // need.nnodes)

    def _choose_slots(self, need: Need, offers: Iterator[_Offer]) -> dict[_Offer, int]:
        """Return the number of slots on each chosen node. The offers must suffice."""
        found: list[_Offer] = []
        missing = need.nslots
        while missing > 0:
            found.append(offer := next(offers))
            missing -= slots_in(offer[1].bit_count(), offer[2].bit_count(), need)
        if not self._policy.stops_early:
            if self._policy.is_node_centric:
                chosen = self._choose_without_ties(need, found, offers)
                if chosen is not None:
                    return chosen
            found = self._in_order_of_r([*found, *offers])
        scores, owners = self._score_slots(need, found)
        return Counter(owners[place] for place in best(scores, need.nslots))

    def _choose_without_ties(
        self, need: Need, found: list[_Offer], offers: Iterator[_Offer]
    ) -> dict[_Offer, int] | None:
        """Extend ``found`` by the offers that could beat it, and choose from these. Return None if there is a tie."""
        worst = max(self._score_slots(need, found)[0])
        size, best_id = need.cores_per_slot + need.gpus_per_slot, self._highest_id if self._policy.prefers_high else 0
        for offer in offers:
            found.append(offer)
            if self._sign * size * (self._index.score(offer[0]) + best_id) > worst:
                break
        scores, owners = self._score_slots(need, found)
        order = sorted(range(len(scores)), key=scores.__getitem__)
        if len(order) > need.nslots and scores[order[need.nslots - 1]] == scores[order[need.nslots]]:
            return None
        return Counter(owners[place] for place in order[: need.nslots])

    def _score_slots(self, need: Need, offers: list[_Offer]) -> tuple[list[int], list[_Offer]]:
        """Return the score of each slot in these offers, and its offer."""
        scores: list[int] = []
        owners: list[_Offer] = []
        size = need.cores_per_slot + need.gpus_per_slot
        for offer in offers:
            own = _slot_scores(offer[1], offer[2], need.cores_per_slot, need.gpus_per_slot, self._sign)
            own = own[: need.nslots] if self._policy.stops_early else own
            of_node = self._sign * size * self._index.score(offer[0]) if self._policy.is_node_centric else 0
            scores += map(of_node.__add__, own)
            owners += [offer] * len(own)
        return scores, owners

    def _in_order_of_r(self, offers: list[_Offer]) -> list[_Offer]:
        return sorted(offers, key=lambda offer: self._index.serials[offer[0]])

    def _preferred(self, mask: int, count: int) -> int:
        """Return the mask of the ``count`` ids that the policy takes first."""
        return mask ^ lowest(mask, mask.bit_count() - count) if self._policy.prefers_high else lowest(mask, count)


@lru_cache(maxsize=256)
def _slot_scores(cores: int, gpus: int, ncores: int, ngpus: int, sign: int) -> tuple[int, ...]:
    """Divide the free cores and GPUs of a node into slots, preferred ids first, and return their scores."""
    core_ids, gpu_ids = ids_of(cores)[::sign], ids_of(gpus)[::sign]
    count = min(len(core_ids) // ncores, len(gpu_ids) // ngpus if ngpus else _UNUSED)
    return tuple(
        sign * sum(core_ids[i * ncores : (i + 1) * ncores] + gpu_ids[i * ngpus : (i + 1) * ngpus])
        for i in range(count)
    )
