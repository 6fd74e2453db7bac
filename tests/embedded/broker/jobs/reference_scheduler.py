"""A brute-force scheduler that predicts when each job starts under a policy."""

from __future__ import annotations

import itertools
from typing import NamedTuple


class Wanted(NamedTuple):
    """A job: when it is submitted, how many nodes it needs, its time limit, and how long it takes."""

    submit: int
    nodes: int
    limit: int
    runtime: int
    priority: int = 16


NODES = 4


class Reference:
    """The same policies by counting, one second after another, without any of the scheduler's code."""

    def __init__(self, policy: str, wanted: list[Wanted]) -> None:
        self.wanted = wanted
        self.starts: dict[int, int] = {}
        queue: list[int] = []
        now = 0
        while len(self.starts) < len(wanted):
            queue += [number for number, job in enumerate(wanted) if job.submit == now]
            getattr(self, policy)(queue, now)
            now += 1

    def _used(self, moment: int, now: int, reserved: dict[int, int], *, by_limit: bool) -> int:
        """Nodes in use at a moment, as known now: jobs end at their limit unless they have ended before."""
        used = 0
        for number, start in {**self.starts, **reserved}.items():
            job = self.wanted[number]
            end = start + (job.runtime if start + job.runtime <= now or not by_limit else job.limit)
            used += job.nodes if start <= moment < end else 0
        return used

    def _fits(self, number: int, start: int, now: int, reserved: dict[int, int]) -> bool:
        job = self.wanted[number]
        return all(
            self._used(moment, now, reserved, by_limit=True) + job.nodes <= NODES
            for moment in range(start, start + job.limit)
        )

    def _earliest(self, number: int, now: int, reserved: dict[int, int]) -> int:
        return next(start for start in itertools.count(now) if self._fits(number, start, now, reserved))

    def fcfs(self, queue: list[int], now: int) -> None:
        while queue and self._fits(queue[0], now, now, {}):
            self.starts[queue.pop(0)] = now

    def easy(self, queue: list[int], now: int) -> None:
        self.fcfs(queue, now)
        if not queue:
            return
        head = queue[0]
        promise = self._earliest(head, now, {})
        for number in queue[1:]:
            if self._fits(number, now, now, {}) and self._fits(number, now, now, {head: promise}):
                self.starts[number] = now
        queue[:] = [number for number in queue if number not in self.starts]

    def conservative(self, queue: list[int], now: int) -> None:
        reserved: dict[int, int] = {}
        for number in list(queue):
            start = self._earliest(number, now, reserved)
            if start == now:
                self.starts[number] = now
                queue.remove(number)
            else:
                reserved[number] = start
