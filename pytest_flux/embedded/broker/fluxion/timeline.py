"""Which cores and GPUs are in use when, by running jobs and by reservations. Times are whole seconds.

``Timeline.free`` is exact for one node. ``Timeline.candidates`` narrows the nodes down with masks first, so that
``free`` is asked about few nodes that a job cannot use.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pytest_flux.embedded.broker.fluxion.node_index import NodeIndex, move_nodes
from pytest_flux.protocol.resource_set import ResourceSet


class Span(NamedTuple):
    """The resources of one job over time. ``begin`` is 0 for a running job, and in the future for a reservation."""

    begin: int
    end: int
    resources: ResourceSet
    is_exclusive: bool


class Room(NamedTuple):
    """How many cores and GPUs a node has free, or a job needs on it, and whether that is the whole node."""

    cores: int
    gpus: int
    is_whole: bool


class Timeline:
    """The span of each job, by job id. A running job keeps its resources at ``now``, even if it is overdue.

    ``horizon`` is the expiration of the instance, which is also that of jobs without a time limit.
    """

    def __init__(self, index: NodeIndex, horizon: int) -> None:
        self.now = 0
        self.horizon = horizon
        self.spans: dict[int, Span] = {}
        self.taken_for_good = 0
        """The nodes that an exclusive job holds until the horizon."""
        self._index = index
        self._by_rank: dict[int, dict[int, Span]] = {}
        self._ends: list[tuple[int, int]] = []
        self._masks: dict[int, tuple[int, int]] = {}
        self._reservations: dict[int, Span] = {}
        # The nodes by the room that running jobs leave on them. This counts reserved resources as free.
        self._rooms: dict[int, Room] = {}
        self._by_room: dict[Room, int] = {}
        for group in index.resources.groups:
            room = Room(group.cores.bit_count(), group.gpus.bit_count(), is_whole=True)
            self._rooms.update(dict.fromkeys(group.ranks, room))
            self._by_room[room] = self._by_room.get(room, 0) | index.mask(group.ranks)

    def add(self, job_id: int, span: Span) -> None:
        """Record a running job or a reservation."""
        self.spans[job_id] = span
        self._masks[job_id] = self._index.compact_mask(span.resources)
        insort(self._ends, (span.end, job_id))
        for rank in span.resources:
            self._by_rank.setdefault(rank, {})[job_id] = span
        if self._is_for_good(span):
            self.taken_for_good |= self._mask_of(job_id)
        if span.begin:
            self._reservations[job_id] = span
        else:
            self._update_rooms(span.resources)

    def remove(self, job_id: int) -> Span:
        """Forget the span of a job, and return it."""
        span = self.spans.pop(job_id)
        del self._masks[job_id], self._ends[bisect_left(self._ends, (span.end, job_id))]
        for rank in span.resources:
            del self._by_rank[rank][job_id]
        if self._is_for_good(span):
            ranks = (rank for rank in span.resources if not any(map(self._is_for_good, self._by_rank[rank].values())))
            self.taken_for_good &= ~self._index.mask(ranks)
        if span.begin:
            del self._reservations[job_id]
        else:
            self._update_rooms(span.resources)
        return span

    def free(self, rank: int, begin: int, end: int) -> tuple[int, int]:
        """Return the masks of the node's cores and GPUs that are free from ``begin`` until ``end``."""
        _, cores, gpus = self._index.nodes[rank]
        for span in self._by_rank.get(rank, {}).values():
            if self._overlaps(span, begin, end):
                used = span.resources.nodes[rank]
                cores, gpus = cores & ~used.cores, gpus & ~used.gpus
        return cores, gpus

    def candidates(self, needed: Room, begin: int, end: int, released: int = 0) -> int:
        """Return a mask that includes every node with enough room from ``begin`` until ``end``.

        ``released`` are the nodes on which a running job finishes by ``begin``.
        """
        mask = released
        for room, nodes in self._by_room.items():
            if room.cores >= needed.cores and room.gpus >= needed.gpus and room.is_whole >= needed.is_whole:
                mask |= nodes
        for job_id, span in self._reservations.items():
            if (span.is_exclusive or needed.is_whole) and self._overlaps(span, begin, end):
                mask &= ~self._mask_of(job_id)
        return mask

    def start_times(self, missing_cores: int) -> Iterator[tuple[int, int]]:
        """Yield the times at which resources are released, once running jobs have released ``missing_cores``.

        Each comes with the nodes on which a running job has finished by then.
        """
        released, soonest = 0, self.now + 1
        for place, (end, job_id) in enumerate(self._ends, 1):
            if not (span := self.spans[job_id]).begin:
                missing_cores -= span.resources.count("core")
                released |= self._mask_of(job_id)
            time = max(end, soonest)
            if missing_cores <= 0 and (place == len(self._ends) or self._ends[place][0] > time):
                yield time, released

    def _overlaps(self, span: Span, begin: int, end: int) -> bool:
        return span.begin < end and (begin < span.end or begin == self.now)

    def _is_for_good(self, span: Span) -> bool:
        return span.is_exclusive and span.end >= self.horizon

    def _mask_of(self, job_id: int) -> int:
        bits, shift = self._masks[job_id]
        return bits << shift

    def _update_rooms(self, ranks: Iterable[int]) -> None:
        moves: dict[tuple[Room, tuple[int, int, bool]], list[int]] = {}
        # A job keeps the nodes that the instance has lost.
        for rank in filter(self._rooms.__contains__, ranks):
            _, cores, gpus = node = self._index.nodes[rank]
            for span in self._by_rank[rank].values():
                if not span.begin:
                    used = span.resources.nodes[rank]
                    cores, gpus = cores & ~used.cores, gpus & ~used.gpus
            after = cores.bit_count(), gpus.bit_count(), (cores, gpus) == node[1:]
            moves.setdefault((self._rooms[rank], after), []).append(rank)
        for (before, after), moved in moves.items():
            room = Room(*after)
            self._rooms.update(dict.fromkeys(moved, room))
            move_nodes(self._by_room, self._index.mask(moved), before, room)
