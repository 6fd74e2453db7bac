"""Find out when the test's jobs next get further, so that a slow test can be told from a stuck one.

The next timer of the instance does not show that. It may belong to cron, to another user's job, or to the ``sleep``
of the very loop that is stuck. And Python processes in jobs have no timers: they declare their waits on the board.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from pytest_flux.clock.following import board
from pytest_flux.embedded.broker.clock.outliving import job_path_of
from pytest_flux.embedded.broker.clock.root import RootTimekeeper
from pytest_flux.embedded.broker.clock.sleepers import Sleepers
from pytest_flux.protocol.message import USERID_UNKNOWN
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from pytest_flux.reactor.virtual_clock import MICROSECONDS


class JobTimes:
    """``directory`` is that of the board. See ``Workload`` for ``waits_for_site``."""

    def __init__(
        self, keeper: RootTimekeeper, sleepers: Sleepers, directory: str, waits_for_site: Callable[[], bool]
    ) -> None:
        self._keeper = keeper
        self._sleepers = sleepers
        self._directory = directory
        self._waits_for_site = waits_for_site

    def describe(self, members: Sequence[int]) -> dict[str, float | None]:
        """The time, when a process of a job last woke, and the next deadline of a job, in seconds since the epoch."""
        start = self._keeper.clock.start
        now, woken = self._keeper.clock.time(), start + self._sleepers.job_woken_at
        due = start + min(self._deadlines(), default=math.inf)
        # There is a board only during a follow(processes=True) block, which may end at any moment.
        with suppress(OSError, ValueError):
            # A process with a lease is ahead of the instance.
            now = max(now, board.Board(self._directory).fields[board.AHEAD] / MICROSECONDS)
            for pid in filter(job_path_of, members):
                if declared := board.read_declaration(self._directory, pid):
                    woken, due = max(woken, declared.read_polls().last), min(due, declared.deadline)
        return {"now": now, "woken": woken / MICROSECONDS, "due": None if due == math.inf else due / MICROSECONDS}

    def _deadlines(self) -> Iterator[float]:
        """In microseconds since the start of the clock."""
        yield from self._sleepers.job_deadlines
        # These are the timers of nested instances, which are jobs themselves.
        yield from (each.due for each in self._keeper.child_reports if each.due is not None)
        waits_for_site = self._waits_for_site()
        for timer in self._keeper.clock.pending_timers():
            if timer.userid is not None and (waits_for_site or _is_own(timer.userid)):
                yield timer.when


def _is_own(userid: int) -> bool:
    return userid != USERID_UNKNOWN and userid not in SIMULATED_USERIDS
