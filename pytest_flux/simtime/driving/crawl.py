"""Find the polling loop that makes time crawl, and the value of ``stretch`` that would speed it up."""

from __future__ import annotations

import math
import sys
from traceback import walk_stack
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.simtime import thresholds
from pytest_flux.simtime.following.current import is_real
from pytest_flux.simtime.following.wait import MICROSECONDS, FollowedThread
from pytest_flux.simtime.inspection.descriptions import name_process
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.simtime.driving.driver import Driver


class _Polls(NamedTuple):
    """The polls of one loop. Times are in microseconds, except for the real time ``seen_at``."""

    number: int
    last: int
    longest_interval: int
    seen_at: float


class Crawl:
    """Counts how often the mover has woken each loop since the last event."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self.reset()

    def reset(self) -> None:
        """Forget the polls so far."""
        self._event, self._began_at = self._driver.shared_event, time.monotonic()
        self._polls: dict[int | str, _Polls] = {}

    @property
    def duration(self) -> float:
        """The real seconds that the polls have taken."""
        return time.monotonic() - self._began_at

    def note_waking(self, waiter: FollowedThread | int) -> None:
        """Record that the wait of a thread of the test, or of the process with this id, has expired."""
        if self._event != self._driver.shared_event:
            self.reset()
        loop, now = waiter if isinstance(waiter, int) else _name_loop(waiter), self._driver.now
        number, last, interval, _ = self._polls.get(loop, (0, now, 0, 0.0))
        self._polls[loop] = _Polls(number + 1, now, max(interval, now - last), time.monotonic())

    def explain(self) -> Finding | None:
        """Describe the busiest loop, if it slows down time while jobs are active. Any thread may call this."""
        driver, recently = self._driver, time.monotonic() - thresholds.CRAWLING_GAP
        loops = {loop: polls for loop, polls in self._polls.copy().items() if polls.seen_at > recently}
        if not loops or not driver.link.has_jobs or self._event != driver.shared_event:
            return None
        loop, polls = max(loops.items(), key=lambda each: each[1].number)
        seconds = math.ceil(polls.longest_interval / MICROSECONDS)
        if polls.number < (
            thresholds.CRAWLING_DESPITE_STRETCH if driver.is_stretching else thresholds.CRAWLING_JUMPS
        ):
            return None
        if driver.is_stretching and seconds >= thresholds.LONGEST_STRETCH:
            # The loop has already been stretched. More likely, it waits in vain.
            return None
        name = name_process(loop) if isinstance(loop, int) else loop
        fact = f"time crawls because {name} has polled {polls.number:,} times while no job has changed"
        if polls.longest_interval <= driver.stretch_limit:
            remedy = "use a longer polling interval: stretch only helps while the process does nothing but poll"
        else:
            remedy = f'pass stretch="{max(seconds, thresholds.SUGGESTED_STRETCH)}s" to follow()'
        return Finding("clock-crawls", fact, remedy)


def _name_loop(thread: FollowedThread) -> str:
    innermost = sys._current_frames().get(thread.ident)
    for frame, line in walk_stack(innermost) if innermost else ():
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if not is_real(package) and package not in sys.stdlib_module_names:
            return f"the loop at {frame.f_code.co_filename}:{line}"
    return "a thread of the test"
