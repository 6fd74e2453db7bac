"""Reservations for conservative backfill.

The problem: when can each waiting job start, if it must not delay any job before it?

Each job in turn gets the earliest time at which enough resources are free for its whole duration. Resources are not
free while a running job or an earlier reservation holds them. So the question is about an interval: a resource that
is free at its start and at its end may be reserved in between. The only possible start times are the present, and the
times at which running jobs or reservations end: nothing becomes free between these.

Most of these times can be excluded by the number of free cores alone, which is a step function of time and cheap to
maintain. Only if there are enough cores at a time, the exact resources are checked (:class:`_Free`), and this check
mostly succeeds.

In many instances the exact check is not even needed. If each request is for single cores on any nodes, as in traces
of clusters, or if all nodes have one core, then the number of free cores is sufficient. Such reservations are stored
as numbers, until a job of another kind is planned after them. From then on, reservations are for specific resources.
A later job may then have to wait even though enough cores are free, because reservations are not moved to other
resources.

As in Fluxion, each pass of the scheduler makes a new plan. Jobs often end early, and with an old plan, the following
jobs would still wait for their planned start times. If the new plan starts one job earlier, it may start the jobs
behind that job later than the old plan would.
"""

from __future__ import annotations

import math
from bisect import bisect_left, insort
from functools import lru_cache
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from pytest_flux.embedded.broker.jobs.resource_pool import Need, Parts, ResourcePool, parts_of, per_node, slots_in
from pytest_flux.protocol.resource_set import ResourceSet, ids_of, lowest

ALL_RANKS = -1
"""The bit mask of all ranks."""

_end = itemgetter(0)
_ids_of = lru_cache(maxsize=4096)(ids_of)


class _Reservation(NamedTuple):
    """Resources for a job that starts later. ``parts`` is None while only a number of cores is reserved."""

    begin: float
    end: float
    need: Need
    parts: Parts | None


class Plan:
    """The reservations of one pass. ``running`` has the end of each running job, or infinity, and its resources."""

    def __init__(self, pool: ResourcePool, now: float, running: list[tuple[float, ResourceSet]]) -> None:
        self._pool = pool
        self._now = now
        self._running = sorted(((self._after(end), held) for end, held in running), key=_end)
        self._reservations: list[_Reservation] = []
        # Whether reservations are for specific resources, not just for a number of cores.
        self.is_chosen = False
        self._open = ALL_RANKS
        # For each need and set of ranks: the duration and the start time of the job that was planned most recently.
        self._earliest: dict[tuple[Need, int | None], tuple[float, float]] = {}
        # ``_free`` has the resources that are free now. ``_later`` is a cache for ``_free_at``: it has the resources
        # that will be free when some running jobs have ended. ``_ended`` is the number of these jobs.
        self._free: _Free | None = None
        self._later: _Free | None = None
        self._ended = 0
        # The times at which the number of free cores changes, and the number from then on.
        self._moments = [now]
        self._cores = [pool.free_cores]
        for end, group in groupby(self._running, key=_end):
            self._moments.append(end)
            self._cores.append(self._cores[-1] + sum(pool.cores_of(held) for _, held in group))

    def _after(self, end: float) -> float:
        """The assumed end of a running job. If a job has exceeded its limit, it is assumed to end soon."""
        return max(end, math.nextafter(self._now, math.inf))

    def restrict(self, ranks: int) -> None:
        """Restrict all further jobs to these ranks, given as a bit mask."""
        self._open = ranks

    def reserve(self, need: Need, ranks: int | None, duration: float) -> tuple[float, ResourceSet | None] | None:
        """Reserve resources for ``need``, as early as possible. Return None if no start time can be planned.

        ``ranks`` are the ranks that the job may use, as a bit mask; None means all. Return the start time, and the
        resources if the job starts now. The caller must take these resources out of the pool before the next call.
        """
        if self._open != ALL_RANKS:
            ranks = self._open if ranks is None else ranks & self._open
        is_counted = not self.is_chosen and ranks is None and self._is_counted(need)
        cores = need.least_cores(self._pool.fewest_cores)
        # Within one pass, free resources only decrease. So a job cannot start earlier than the previous job with the
        # same need, unless it is shorter.
        shortest, earliest = self._earliest.get((need, ranks), (math.inf, self._now))
        index = bisect_left(self._moments, earliest) if duration >= shortest else 0
        while (index := self._first_gap(index, cores, duration)) < len(self._moments):
            begin = self._moments[index]
            end = begin + duration
            if not begin < math.inf:
                return None
            parts = None if is_counted else self._free_between(begin, end).find(need, ranks)
            if is_counted or parts is not None:
                self._earliest[need, ranks] = duration, begin
                return begin, self._hold(_Reservation(begin, end, need, parts))
            index += 1
        return None

    def _first_gap(self, place: int, cores: int, duration: float) -> int:
        """The index of the first moment from which ``cores`` cores are free for ``duration``.

        The search begins at the index ``place``. If there is no such moment, the result is the number of moments.
        """
        moments, free = self._moments, self._cores
        begin, end = place, math.inf
        for here in range(place, len(moments)):
            if moments[here] >= end:
                break
            if free[here] < cores:
                begin, end = here + 1, math.inf
            elif here == begin:
                end = moments[here] + duration
        return begin

    def _is_counted(self, need: Need) -> bool:
        if need.gpus_per_slot or need.cores_per_slot > 1:
            return False
        return self._pool.has_single_cores if need.nnodes or need.exclusive else True

    def _hold(self, reservation: _Reservation) -> ResourceSet | None:
        """Store a reservation. The return value is the job's resources if it starts now, else None."""
        begin, end, need, parts = reservation
        found = None
        if begin > self._now:
            self._reservations.append(reservation)
            self.is_chosen = self.is_chosen or parts is not None
        else:
            # The job starts now, so treat it as a running job.
            found = self._pool.find(need) if parts is None else self._pool.pick(parts, need)
            assert found is not None
            insort(self._running, (end, found), key=_end)
            if self._free is not None:
                self._free.take(parts_of(found))
                self._later = None
        # Without specific resources, only the number of cores is reserved.
        cores = need.least_cores(1) if parts is None else _count_cores(parts)
        first, last = self._split(begin), self._split(end)
        for place in range(first, last):
            self._cores[place] -= cores
        return found

    def _split(self, moment: float) -> int:
        """The index of a time in the step function. If there is no step at that time, one is inserted."""
        place = bisect_left(self._moments, moment)
        if place == len(self._moments) or self._moments[place] != moment:
            self._moments.insert(place, moment)
            self._cores.insert(place, self._cores[place - 1])
        return place

    def _free_between(self, begin: float, end: float) -> _Free:
        """The resources that are free during the whole interval."""
        if not self.is_chosen and self._reservations:
            self._choose()
        free = self._free_at(begin).copy()
        for reservation in self._reservations:
            if reservation.parts is not None and reservation.begin < end and begin < reservation.end:
                free.take(reservation.parts)
        return free

    def _choose(self) -> None:
        """Choose specific resources for reservations that are only numbers, in the order of their start times."""
        counted, self._reservations, self.is_chosen = self._reservations, [], True
        for reservation in sorted(counted, key=lambda reservation: reservation.begin):
            free = self._free_between(reservation.begin, reservation.end)
            self._reservations.append(reservation._replace(parts=free.find(reservation.need, None)))

    def _free_at(self, moment: float) -> _Free:
        """The resources that running jobs leave free at ``moment``. Calls with ascending moments are fastest."""
        if self._free is None:
            self._free = _Free(self._pool)
        if self._later is None or (self._ended and self._running[self._ended - 1][0] > moment):
            self._later, self._ended = self._free.copy(), 0
        while self._ended < len(self._running) and self._running[self._ended][0] <= moment:
            self._later.give_back(parts_of(self._running[self._ended][1]))
            self._ended += 1
        return self._later


class _Free:
    """The free resources of a pool: for each core id and each gpu id, the ranks on which it is free.

    Ranks are bits of an integer, so a job with thousands of nodes takes no longer than a job with one. Resources are
    chosen as in ``ResourcePool``: first from the ranks with the most free resources, then from the lowest ranks.
    """

    def __init__(self, pool: ResourcePool | None = None) -> None:
        self._cores: list[int] = []
        self._gpus: list[int] = []
        self._up = 0
        # All ranks that are up, grouped by their resources.
        self._kinds: Parts = {}
        if pool is not None:
            self._kinds = parts_of(pool.resources)
            cores = max((cores.bit_length() for cores, _ in self._kinds), default=0)
            gpus = max((gpus.bit_length() for _, gpus in self._kinds), default=0)
            self._cores, self._gpus = [0] * cores, [0] * gpus
            free = pool.free_parts()
            for ranks in free.values():
                self._up |= ranks
            self.give_back(free)

    def copy(self) -> _Free:
        """Copy the object."""
        copied = _Free()
        copied._cores, copied._gpus = list(self._cores), list(self._gpus)
        copied._up, copied._kinds = self._up, self._kinds
        return copied

    def take(self, parts: Parts) -> None:
        """Mark resources as allocated."""
        for masks, ranks in parts.items():
            others = ~ranks
            for mask, free in zip(masks, (self._cores, self._gpus), strict=True):
                for number in _ids_of(mask):
                    free[number] &= others

    def give_back(self, parts: Parts) -> None:
        """Mark resources as free, on the ranks that are up."""
        for masks, ranks in parts.items():
            for mask, free in zip(masks, (self._cores, self._gpus), strict=True):
                for number in _ids_of(mask):
                    free[number] |= ranks & self._up

    def find(self, need: Need, ranks: int | None) -> Parts | None:
        """Find resources for a need on these ranks; None means all ranks. Return None if not enough are free."""
        need = need.settled()
        cores, gpus = per_node(need)
        among = self._up if ranks is None else self._up & ranks
        if need.exclusive:
            among &= ~self._used()
        if among.bit_count() < need.nnodes:
            return None
        found: Parts = {}
        left = need.nnodes or need.nslots
        for free_cores, with_cores in _by_count(self._cores, among):
            if free_cores < cores:
                return None
            for free_gpus, alike in _by_count(self._gpus, with_cores):
                if free_gpus < gpus:
                    break
                most = 1 if need.nnodes else slots_in(free_cores, free_gpus, need)
                full = lowest(alike, left // most)
                if need.exclusive:
                    found.update({kind: found.get(kind, 0) | ranks & full for kind, ranks in self._kinds.items()})
                else:
                    self._add_parts(found, full, cores * most, gpus * most)
                left -= full.bit_count() * most
                if 0 < left < most and alike != full:
                    self._add_parts(found, lowest(alike ^ full, 1), cores * left, gpus * left)
                    left = 0
                if not left:
                    return found
        return None

    def _used(self) -> int:
        """The ranks on which some resources are not free."""
        used = 0
        for masks, ranks in self._kinds.items():
            for mask, free in zip(masks, (self._cores, self._gpus), strict=True):
                for number in _ids_of(mask):
                    used |= ranks & ~free[number]
        return used

    def _add_parts(self, found: Parts, ranks: int, cores: int, gpus: int) -> None:
        """For each rank, add its ``cores`` lowest free cores and its ``gpus`` lowest free gpus to ``found``."""
        for free_cores, with_cores in _by_state(self._cores, ranks):
            for free_gpus, alike in _by_state(self._gpus, with_cores):
                chosen = lowest(free_cores, cores), lowest(free_gpus, gpus)
                found[chosen] = found.get(chosen, 0) | alike


def _count_cores(parts: Parts) -> int:
    return sum(cores.bit_count() * ranks.bit_count() for (cores, _), ranks in parts.items())


def _by_count(free: list[int], ranks: int) -> list[tuple[int, int]]:
    """Group ranks by the number of free cores or gpus. The group with the highest number comes first."""
    # Count the free cores or gpus of all ranks in parallel. The counts are binary numbers: digits[i] has bit i of the
    # count of each rank.
    digits: list[int] = []
    for carry in free:
        carry &= ranks
        for place, digit in enumerate(digits):
            if not carry:
                break
            digits[place], carry = digit ^ carry, digit & carry
        if carry:
            digits.append(carry)
    groups = [(0, ranks)]
    for digit in reversed(digits):
        groups = [
            (2 * number + bit, alike)
            for number, both in groups
            for bit, alike in ((1, both & digit), (0, both & ~digit))
            if alike
        ]
    return groups if ranks else []


def _by_state(free: list[int], ranks: int) -> list[tuple[int, int]]:
    """Group ranks by the mask of their free cores or gpus."""
    groups = [(0, ranks)] if ranks else []
    for number, with_it in enumerate(free):
        groups = [
            (mask | bit << number, alike)
            for mask, both in groups
            for bit, alike in ((1, both & with_it), (0, both & ~with_it))
            if alike
        ]
    return groups
