"""The scheduler's queue: waiting jobs in order of priority, then of submission.

The scheduler starts and rejects jobs while it iterates, and its callbacks may add more, so the iterators here read
the queue again after each job.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.request import Request

Key = tuple[int, int]
"""A job's place in the queue: its negated priority and its id."""


class WaitingJobs:
    """Jobs with their requests. ``entries`` maps job ids to both, and is read-only."""

    def __init__(self) -> None:
        self.entries: dict[int, tuple[Key, Job, Request]] = {}
        self._order: list[Key] = []
        # (minimum number of cores, key, time limit), sorted. Only backfill needs this index.
        self._by_size: list[tuple[int, Key, float]] = []
        self._is_indexed = False

    def __len__(self) -> int:
        return len(self._order)

    def __iter__(self) -> Iterator[Job]:
        return (self.entries[key[1]][1] for key in list(self._order))

    def index_by_size(self, enabled: bool) -> None:
        """Build or drop the index that ``fewest_cores`` and ``backfill_candidates`` need."""
        self._is_indexed = enabled
        waiting = self.entries.values() if enabled else ()
        self._by_size = sorted(_size_entry(key, request) for key, _, request in waiting)

    def add(self, job: Job, request: Request) -> None:
        """Add a job."""
        key = (-job.priority, job.id)
        self.entries[job.id] = (key, job, request)
        insort(self._order, key)
        if self._is_indexed:
            insort(self._by_size, _size_entry(key, request))

    def remove(self, job: Job) -> None:
        """Remove a job if it is in the queue."""
        entry = self.entries.pop(job.id, None)
        if entry is not None:
            key, _, request = entry
            del self._order[bisect_left(self._order, key)]
            if self._is_indexed:
                del self._by_size[bisect_left(self._by_size, _size_entry(key, request))]

    @property
    def fewest_cores(self) -> int:
        """The size of the smallest job. The queue must not be empty."""
        return self._by_size[0][0]

    def first(self, count: int) -> Iterator[tuple[Job, Request]]:
        """Yield jobs from the front of the queue until ``count`` of them have stayed in it."""
        return self._from(0, count)

    def backfill_candidates(
        self, head: Job, depth: int, free: int, time_left: float, extra: int
    ) -> Iterator[tuple[Job, Request]]:
        """Yield, in order, those of the ``depth`` jobs behind ``head`` that might start now.

        Such a job needs at most ``free`` cores, and either finishes within ``time_left`` or needs at most ``extra``
        cores. Other jobs may be yielded too.
        """
        after = self.entries[head.id][0]
        place = bisect_left(self._order, after) + 1
        if len(self._order) - place > depth:
            yield from self._from(place, depth)
            return
        for key in sorted(self.small_enough(free, time_left, extra)):
            if key > after and key[1] in self.entries:
                yield self.entries[key[1]][1:]

    def small_enough(self, free: int, time_left: float, extra: int) -> list[Key]:
        """The keys of all jobs that pass the test of ``backfill_candidates``, in no particular order."""
        small = islice(self._by_size, bisect_left(self._by_size, (free + 1,)))
        return [key for cores, key, limit in small if cores <= extra or 0 < limit <= time_left]

    def _from(self, place: int, count: int) -> Iterator[tuple[Job, Request]]:
        last = place + count
        while place < min(len(self._order), last):
            key = self._order[place]
            yield self.entries[key[1]][1:]
            # If the job has started, the next job is now at the same place.
            if self._order[place : place + 1] == [key]:
                place += 1


def _size_entry(key: Key, request: Request) -> tuple[int, Key, float]:
    return request.need.least_cores(1), key, request.duration
