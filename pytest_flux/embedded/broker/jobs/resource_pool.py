"""Choose resources for jobs: worst fit, the default of flux-core's sched-simple.

The pool sorts ranks into buckets, by the number of their free cores and gpus. So the cost of a choice grows with the
size of the job, not with the size of the instance.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from pytest_flux.protocol.resource_set import Node, ResourceSet, ids_of, lowest

Wanted = Callable[[int], int]
"""A function that returns whether a rank fulfils a job's constraints: a bool, or 0 and 1."""

Parts = dict[tuple[int, int], int]
"""Resources of many ranks: cores and gpus of a rank → all ranks that have exactly these. All three are bit masks."""

_FEW_OF_BUCKET = 50
"""Ranks are moved one by one if their bucket has this many times as many; otherwise the bucket is rebuilt."""


class Infeasible(Exception):
    """A request that can never be satisfied. The text gives the reason, in flux-core's words."""


class Need(NamedTuple):
    """The resources that a job needs. ``nnodes`` is 0 if it does not ask for nodes; ``nslots`` is the job's total."""

    nnodes: int
    nslots: int
    cores_per_slot: int
    gpus_per_slot: int = 0
    exclusive: bool = False

    def settled(self) -> Need:
        """Let an exclusive need without ``nnodes`` ask for one node per slot. Return any other need unchanged."""
        return self._replace(nnodes=self.nslots) if self.exclusive and not self.nnodes else self

    def least_cores(self, per_node: int) -> int:
        """The least number of cores that must be free for this need, if each node has at least ``per_node`` cores.

        An exclusive need counts nodes, not cores: it may get nodes that have fewer cores than its slots ask for.
        """
        return (self.nnodes or self.nslots) * per_node if self.exclusive else self.nslots * self.cores_per_slot


class ResourcePool:
    """The resources of an instance: all of them, the free ones, and the ranks that are up. At first, all are up.

    ``free_cores`` counts the free cores on ranks that are up. ``has_single_cores`` says that each node has one core
    and no gpu. ``fewest_cores`` is the number of cores of the smallest node.
    """

    def __init__(self, resources: ResourceSet) -> None:
        self.resources = resources
        self._free: dict[int, tuple[int, int]] = {
            rank: (node.cores, node.gpus) for rank, node in resources.nodes.items()
        }
        self._down: set[int] = set()
        self._down_ranks: frozenset[int] | None = None
        self._buckets: dict[tuple[int, int], list[int]] = {}
        self.free_cores = 0
        self.has_single_cores = all(
            node.cores.bit_count() == 1 and not node.gpus for node in resources.nodes.values()
        )
        self.fewest_cores = min((node.cores.bit_count() for node in resources.nodes.values()), default=0)
        for rank in sorted(self._free):
            key = _key(self._free[rank])
            self.free_cores += key[0]
            self._buckets.setdefault(key, []).append(rank)

    def copy(self) -> ResourcePool:
        """An independent copy, to simulate allocations."""
        copied = ResourcePool.__new__(ResourcePool)
        copied.resources = self.resources
        copied._free, copied._down = dict(self._free), set(self._down)
        copied.free_cores, copied.has_single_cores = self.free_cores, self.has_single_cores
        copied.fewest_cores, copied._down_ranks = self.fewest_cores, self._down_ranks
        copied._buckets = {key: list(ranks) for key, ranks in self._buckets.items()}
        return copied

    # -- state

    def mark_up(self, ranks: Iterable[int]) -> None:
        """Allow these ranks to be chosen. Unknown ranks are ignored."""
        for rank in ranks:
            if rank in self._down:
                self._down.remove(rank)
                self._down_ranks = None
                self._insert(_key(self._free[rank]), [rank])

    def mark_down(self, ranks: Iterable[int]) -> None:
        """Stop these ranks from being chosen."""
        for rank in ranks:
            if rank in self._free and rank not in self._down:
                self._remove(_key(self._free[rank]), [rank])
                self._down.add(rank)
                self._down_ranks = None

    def shrink(self, ranks: Iterable[int]) -> None:
        """Remove these ranks for good, so that no job waits for them."""
        gone = [rank for rank in ranks if rank in self._free]
        self.mark_down(gone)
        for rank in gone:
            self._down.discard(rank)
            del self._free[rank]
        if gone:
            self.resources = self.resources.without(gone)
            self._down_ranks = None

    @property
    def down_ranks(self) -> frozenset[int]:
        """The ranks that are down. This is the same object until they change."""
        if self._down_ranks is None:
            self._down_ranks = frozenset(self._down)
        return self._down_ranks

    def down(self) -> ResourceSet:
        """The resources of ranks that are down."""
        return self.resources.select(self._down)

    def allocated(self) -> ResourceSet:
        """The resources that are not free."""
        nodes = {}
        for rank, (cores, gpus) in self._free.items():
            node = self.resources.nodes[rank]
            if cores != node.cores or gpus != node.gpus:
                nodes[rank] = Node(node.hostname, node.cores & ~cores, node.gpus & ~gpus)
        return ResourceSet(nodes, self.resources.properties)

    def free_parts(self) -> Parts:
        """The free resources of all ranks that are up."""
        by_state: dict[tuple[int, int], list[int]] = {}
        for ranks in self._buckets.values():
            for rank in ranks:
                by_state.setdefault(self._free[rank], []).append(rank)
        return {state: bits_of(ranks) for state, ranks in by_state.items()}

    def take(self, chosen: ResourceSet) -> None:
        """Mark the resources of a job, which must belong to this pool, as allocated."""
        for group in chosen.groups:
            self._change(group.ranks, group.cores, group.gpus, are_free=False)

    def give_back(self, *chosen: ResourceSet) -> None:
        """Mark the resources of jobs, which must belong to this pool, as free again."""
        together: dict[tuple[int, int], list[int]] = {}
        for resources in chosen:
            for group in resources.groups:
                together.setdefault((group.cores, group.gpus), []).extend(group.ranks)
        for (cores, gpus), ranks in together.items():
            self._change(ranks if len(chosen) == 1 else sorted(ranks), cores, gpus, are_free=True)

    def cores_of(self, resources: ResourceSet) -> int:
        """How many cores of a set are on ranks that are up."""
        if not self._down:
            return resources.count("core")
        return sum(node.cores.bit_count() for rank, node in resources.nodes.items() if rank not in self._down)

    def free_all(self) -> None:
        """Mark everything as free."""
        self.give_back(self.resources)

    def _change(self, ranks: list[int], cores: int, gpus: int, *, are_free: bool) -> None:
        """Mark these cores and gpus of each rank as free or allocated. The ranks must ascend.

        Ranks in the same state are moved to their new bucket in one step, because a job may have thousands of ranks.
        """
        free = self._free
        ranks = [rank for rank in ranks if rank in free]
        states = [free[rank] for rank in ranks]
        by_state: dict[tuple[int, int], list[int]] = {}
        if states and states.count(states[0]) == len(states):
            by_state[states[0]] = ranks
        else:
            for rank, state in zip(ranks, states, strict=True):
                by_state.setdefault(state, []).append(rank)
        for before, alike in by_state.items():
            if are_free:
                after = before[0] | cores, before[1] | gpus
            else:
                after = before[0] & ~cores, before[1] & ~gpus
            free.update(dict.fromkeys(alike, after))
            self._move([rank for rank in alike if rank not in self._down], _key(before), _key(after))

    def _move(self, ranks: list[int], before: tuple[int, int], after: tuple[int, int]) -> None:
        if ranks and before != after:
            self._remove(before, ranks)
            self._insert(after, ranks)

    def _insert(self, key: tuple[int, int], ranks: list[int]) -> None:
        """Put ranks, which ascend, into a bucket."""
        self.free_cores += key[0] * len(ranks)
        bucket = self._buckets.setdefault(key, [])
        first = bisect_left(bucket, ranks[0])
        if first == len(bucket) or bucket[first] > ranks[-1]:
            bucket[first:first] = ranks
        elif len(ranks) * _FEW_OF_BUCKET < len(bucket):
            for rank in ranks:
                insort(bucket, rank)
        else:
            bucket += ranks
            # This is cheap: Python's sort merges two ascending runs.
            bucket.sort()

    def _remove(self, key: tuple[int, int], ranks: list[int]) -> None:
        """Remove ranks, which ascend, from a bucket."""
        self.free_cores -= key[0] * len(ranks)
        bucket = self._buckets[key]
        if len(bucket) == len(ranks):
            del self._buckets[key]
            return
        first = bisect_left(bucket, ranks[0])
        if bucket[first : first + len(ranks)] == ranks:
            del bucket[first : first + len(ranks)]
        elif len(ranks) * _FEW_OF_BUCKET < len(bucket):
            for rank in ranks:
                del bucket[bisect_left(bucket, rank)]
        else:
            gone = frozenset(ranks)
            bucket[:] = [rank for rank in bucket if rank not in gone]

    # -- choosing

    def find(self, need: Need, wanted: Wanted | None = None) -> ResourceSet | None:
        """Find resources that fulfil a need; None if not enough are free. :meth:`take` then allocates them.

        :meth:`check` tells whether the need can ever be fulfilled.
        """
        need = need.settled()
        chosen = self._choose(need, wanted)
        return None if chosen is None else self._for_job(chosen, need)

    def pick(self, parts: Parts, need: Need) -> ResourceSet:
        """Make R for a job. The caller has chosen the resources, ``parts``, to fulfil the job's need."""
        nodes = self.resources.nodes
        chosen = {
            rank: Node(nodes[rank].hostname, cores, gpus)
            for (cores, gpus), ranks in parts.items()
            for rank in ids_of(ranks)
        }
        return self._for_job(chosen, need.settled())

    def _for_job(self, chosen: dict[int, Node], need: Need) -> ResourceSet:
        return ResourceSet(
            chosen, self.resources.properties, nslots=need.nslots, scheduling=self.resources.scheduling
        )

    def fits(self, need: Need, wanted: Wanted | None = None) -> bool:
        """Whether :meth:`find` would find resources. Cheaper than calling :meth:`find`."""
        need = need.settled()
        if wanted is None and (not need.exclusive or self.has_single_cores):
            return self._has_room(need)
        return self._choose(need, wanted) is not None

    def _choose(self, need: Need, wanted: Wanted | None) -> dict[int, Node] | None:
        if not self._has_room(need):
            return None
        return self._find_nodes(need, wanted) if need.nnodes else self._find_slots(need, wanted)

    def _has_room(self, need: Need) -> bool:
        """Whether enough is free for a need without constraints, judged by the sizes of the buckets alone."""
        if need.least_cores(self.fewest_cores) > self.free_cores:
            return False
        if not need.nnodes:
            return need.nslots <= sum(slots_in(*key, need) * len(ranks) for key, ranks in self._buckets.items())
        cores, gpus = per_node(need)
        fitting = sum(len(ranks) for key, ranks in self._buckets.items() if key[0] >= cores and key[1] >= gpus)
        return fitting >= need.nnodes

    def _candidates(self, cores: int, gpus: int, wanted: Wanted | None) -> Iterator[tuple[int, int, Iterable[int]]]:
        """Yield (cores, gpus, ranks) for each bucket with enough free cores and gpus, those with most cores first."""
        for key in sorted(self._buckets, reverse=True):
            if key[0] < cores:
                return
            if key[1] >= gpus:
                ranks = self._buckets[key]
                yield *key, ranks if wanted is None else filter(wanted, ranks)

    def _find_nodes(self, need: Need, wanted: Wanted | None) -> dict[int, Node] | None:
        cores, gpus = per_node(need)
        nodes = self.resources.nodes
        chosen: dict[int, Node] = {}
        for _, _, ranks in self._candidates(cores, gpus, wanted):
            left = need.nnodes - len(chosen)
            if need.exclusive:
                whole = (rank for rank in ranks if self._free[rank] == nodes[rank][1:])
                chosen.update({rank: nodes[rank] for rank in islice(whole, left)})
            else:
                chosen.update({rank: self._part(rank, cores, gpus) for rank in islice(ranks, left)})
            if len(chosen) == need.nnodes:
                return chosen
        return None

    def _part(self, rank: int, cores: int, gpus: int) -> Node:
        """Choose as many cores and gpus of a rank as requested: the free ones with the lowest ids."""
        free = self._free[rank]
        return Node(self.resources.nodes[rank].hostname, lowest(free[0], cores), lowest(free[1], gpus))

    def _find_slots(self, need: Need, wanted: Wanted | None) -> dict[int, Node] | None:
        chosen: dict[int, Node] = {}
        left = need.nslots
        for cores, gpus, ranks in self._candidates(need.cores_per_slot, need.gpus_per_slot, wanted):
            most = slots_in(cores, gpus, need)
            for rank in ranks:
                count = min(left, most)
                chosen[rank] = self._part(rank, count * need.cores_per_slot, count * need.gpus_per_slot)
                left -= count
                if not left:
                    return chosen
        return None

    def eligible(self, need: Need, wanted: Wanted | None = None) -> list[int]:
        """The ranks that could be part of the resources for a need, now or later."""
        cores, gpus = per_node(need.settled())
        return [
            rank
            for rank, node in self.resources.nodes.items()
            if node.cores.bit_count() >= cores and node.gpus.bit_count() >= gpus and (wanted is None or wanted(rank))
        ]

    def check(self, need: Need, wanted: Wanted | None = None) -> None:
        """Raise Infeasible, in flux-core's words, for a need that can never be satisfied.

        Like flux-core (class Rv1Pool), call this only if a job cannot start now. So a job with exclusive nodes that
        have too few cores for its slots starts if the nodes are free, but is refused if they are busy.
        """
        need = need.settled()
        nodes = [node for rank, node in self.resources.nodes.items() if wanted is None or wanted(rank)]
        cores, gpus = (need.cores_per_slot, need.gpus_per_slot) if need.exclusive else per_node(need)
        fitting = [node for node in nodes if node.cores.bit_count() >= cores and node.gpus.bit_count() >= gpus]
        if need.exclusive and len(fitting) < need.nnodes:
            raise Infeasible(
                f"unsatisfiable request: need {need.nnodes} exclusive node(s), only {len(fitting)} eligible"
            )
        if need.nnodes:
            if len(fitting) < need.nnodes:
                with_gpus = f" and {gpus} GPUs" if gpus else ""
                raise Infeasible(
                    f"unsatisfiable request: need {need.nnodes} node(s) with {cores} cores{with_gpus} each, "
                    f"only {len(fitting)} eligible"
                )
            return
        by_cores = sum(node.cores.bit_count() // need.cores_per_slot for node in nodes)
        if by_cores < need.nslots:
            total = sum(node.cores.bit_count() for node in nodes)
            raise Infeasible(
                f"unsatisfiable request: need {need.nslots} slot(s) of {need.cores_per_slot} core(s), "
                f"only {by_cores} such slot(s) available (total cores: {total})"
            )
        both = sum(slots_in(node.cores.bit_count(), node.gpus.bit_count(), need) for node in nodes)
        if both < need.nslots:
            total = sum(node.gpus.bit_count() for node in nodes)
            raise Infeasible(
                f"unsatisfiable request: need {need.nslots} slot(s) with {need.gpus_per_slot} GPU(s) each, "
                f"only {both} available (total GPUs: {total})"
            )


class CountingPool(ResourcePool):
    """A pool that counts free cores, and chooses none. All ranks are up.

    Use it only if it does not matter which cores are free: if each slot needs one core of any node, or if each node
    has one core. Then its answers are those of :class:`ResourcePool`.
    """

    def __init__(self, resources: ResourceSet) -> None:
        super().__init__(resources)
        self._sets: dict[int, ResourceSet] = {}

    def copy(self) -> CountingPool:
        """See ResourcePool."""
        copied = CountingPool.__new__(CountingPool)
        copied.__dict__.update(self.__dict__)
        return copied

    def take(self, chosen: ResourceSet) -> None:
        """See ResourcePool."""
        self.free_cores -= chosen.count("core")

    def give_back(self, *chosen: ResourceSet) -> None:
        """See ResourcePool."""
        self.free_cores += sum(resources.count("core") for resources in chosen)

    def free_all(self) -> None:
        """See ResourcePool."""
        self.free_cores = self.resources.count("core")

    def find(self, need: Need, wanted: Wanted | None = None) -> ResourceSet | None:
        """Return a set with exactly the needed number of cores, and no ranks. The set for each number is cached."""
        cores = need.least_cores(1)
        if cores > self.free_cores:
            return None
        found = self._sets.get(cores)
        if found is None:
            found = self._sets[cores] = ResourceSet.of_cores(cores)
        return found

    def fits(self, need: Need, wanted: Wanted | None = None) -> bool:
        """See ResourcePool."""
        return need.least_cores(1) <= self.free_cores


def _key(free: tuple[int, int]) -> tuple[int, int]:
    """The bucket for a rank with these free cores and gpus."""
    return free[0].bit_count(), free[1].bit_count()


def bits_of(ranks: list[int]) -> int:
    """The bit mask for ranks, which must ascend."""
    if not ranks:
        return 0
    if ranks[-1] - ranks[0] == len(ranks) - 1:
        return ((1 << len(ranks)) - 1) << ranks[0]
    # Build the mask from text: repeated shifts would take quadratic time.
    digits = bytearray(b"0") * (ranks[-1] + 1)
    for rank in ranks:
        digits[-1 - rank] = ord("1")
    return int(digits, 2)


def parts_of(resources: ResourceSet) -> Parts:
    """Convert a resource set to :data:`Parts`."""
    return {(group.cores, group.gpus): bits_of(group.ranks) for group in resources.groups}


def per_node(need: Need) -> tuple[int, int]:
    """The cores and gpus that must be free on each node; those of one slot if the job does not ask for nodes."""
    if need.exclusive:
        return 1, need.gpus_per_slot
    slots = need.nslots // need.nnodes if need.nnodes else 1
    return slots * need.cores_per_slot, slots * need.gpus_per_slot


def slots_in(cores: int, gpus: int, need: Need) -> int:
    """How many slots of a need fit into a number of cores and gpus."""
    count = cores // need.cores_per_slot
    return min(count, gpus // need.gpus_per_slot) if need.gpus_per_slot else count
