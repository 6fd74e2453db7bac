"""Give the test's other threads and its programs their turns while it moves the clock inside ``follow()``.

``advance()`` and ``run_until()`` ask the instance to move, and it knows nothing about a watchdog thread that
is due in ten minutes. So they first offer each jump to the mover, which does. They must still return beside a thread
that never rests or polls for ever, so they take over whenever the mover cannot jump.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from pytest_flux.simtime.mover import Turn
from pytest_flux.simtime.wait import MICROSECONDS
from pytest_flux.system import notices
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.simtime.driver import Driver
    from pytest_flux.simtime.mover import Mover
    from pytest_flux.simtime.wait import FollowedThread

_PATIENCE = 1.0
"""Real seconds that we wait for a thread or process that waits for something other than the clock, the first time."""

_EXACT_TURNS, _REACH = 200, 60 * MICROSECONDS
"""After this many turns, a thread that only polls may run this far ahead before the caller looks again."""


class Turns:
    """The turns during one call. They may use a quarter of its ``timeout``. Times are in seconds since the epoch."""

    def __init__(self, driver: Driver, mover: Mover, thread: FollowedThread, timeout: float) -> None:
        self._driver = driver
        self._mover = mover
        self._thread = thread
        self._budget = timeout / 4
        self._spent = 0.0
        self._count = 0
        self._patience = _PATIENCE

    @property
    def _are_possible(self) -> bool:
        return self._spent <= self._budget and not self._driver.is_over

    @property
    def are_needed(self) -> bool:
        """Whether there are threads or programs, and time for them."""
        return self._are_possible and (len(self._driver.threads) > 1 or bool(self._driver.programs.pids()))

    def next_deadline(self) -> float:
        """When the next thread needs its turn."""
        return self._driver.next_deadline() / MICROSECONDS if self._are_possible else math.inf

    def take(self, last: float) -> bool:
        """Let the mover jump to the next event or deadline, unless that is after ``last``. Return whether it has."""
        if not self.are_needed:
            return False
        self._count += 1
        started, turn = time.monotonic(), Turn(self._patience, _REACH if self._count > _EXACT_TURNS else 0)
        horizon = last if last == math.inf else round(last * MICROSECONDS)
        has_moved = self._mover.step(self._thread, horizon, turn)
        if turn.was_held:
            self._patience = 0.0
        self._spent += time.monotonic() - started
        if self._spent > self._budget:
            notices.notify(
                "missed_waits",
                f"they had delayed advance(), run_until() or wait_all() for {round(self._budget, 1):g} s; "
                "wait with time.sleep() or job.wait() instead, or raise the timeout",
            )
        return has_moved
