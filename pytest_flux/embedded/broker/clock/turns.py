"""The order in which processes wake if their deadlines are at the same instant.

The order in which they began to sleep depends on the speed of the machine, so it cannot serve. Instead:

1. Limits: ``timeout`` commands and alarms. On a cluster, a program that takes exactly its limit is too slow.
2. The processes of jobs, in the order of submission. The jobs inside a batch job come before its script.
3. The processes outside jobs. So a script that polls finds the jobs of this instant finished.

Within each of these, stand-ins come before ``sleep``, and otherwise the older process is first. The tasks of a job
share a turn, because they may depend on each other.

Each turn costs a look at all processes, so a thousand equal jobs would take minutes. If one of the three groups is
that crowded, it takes a single turn.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import NamedTuple

from pytest_flux.clock import thresholds


class Turn(NamedTuple):
    """The place of a process in that order."""

    pid: int
    job: str = ""
    """The ids in F58 of its job and of the jobs around it (``environment/following.py:job_path``)."""
    task: str = ""
    is_limit: bool = False
    is_stand_in: bool = False
    is_reaction: bool = False


def _group_of(turn: Turn) -> int:
    if turn.is_limit:
        return 1
    if turn.job:
        return 2
    return 3


def _rank_of(turn: Turn) -> tuple[int, list[tuple[float, str]], bool]:
    # Job ids grow, and the digits of F58 are in the order of ASCII.
    jobs = [(len(job), job) for job in turn.job.split("/") if job]
    return _group_of(turn), [*jobs, (math.inf, "")], not turn.is_stand_in


class Turns:
    """The processes whose deadlines have come. Each is known by the function that wakes it."""

    def __init__(self) -> None:
        self._due: dict[Callable[[], None], Turn] = {}

    def __len__(self) -> int:
        return len(self._due)

    def add(self, wake: Callable[[], None], turn: Turn) -> None:
        """Let a process wait for its turn."""
        self._due[wake] = turn

    def discard(self, wake: Callable[[], None]) -> None:
        """Forget a process, if it is waiting."""
        self._due.pop(wake, None)

    def wake_next(self) -> None:
        """Wake the first process, and the corresponding one in each other task of its job."""
        if not (waiting := self._in_order()):
            return
        first = waiting[0][1]
        group = {wake: turn for wake, turn in waiting if _group_of(turn) == _group_of(first)}
        if sum(turn.task in ("", "0") for turn in group.values()) > thresholds.MOST_TURNS:
            self._wake(group)
            return
        by_task: dict[str, Callable[[], None]] = {}
        for wake, turn in group.items():
            if _rank_of(turn) == _rank_of(first):
                by_task.setdefault(turn.task, wake)
        self._wake(by_task.values())

    def wake_all(self) -> None:
        """Wake all processes, without waiting in between."""
        self._wake(wake for wake, _ in self._in_order())

    def _wake(self, processes: Iterable[Callable[[], None]]) -> None:
        for wake in processes:
            self.discard(wake)
            wake()

    def _in_order(self) -> list[tuple[Callable[[], None], Turn]]:
        return sorted(self._due.items(), key=lambda each: (_rank_of(each[1]), each[1].pid))
