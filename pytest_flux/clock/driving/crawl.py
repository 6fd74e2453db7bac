"""Find the polling loop that makes time crawl, and the value of ``stretch`` that would speed it up."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from pytest_flux.clock import thresholds
from pytest_flux.clock.following.polls import Polls
from pytest_flux.clock.following.wait import MICROSECONDS
from pytest_flux.clock.inspection.descriptions import name_process
from pytest_flux.clock.reports import STRETCH_HIDES
from pytest_flux.findings import Finding
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.clock.driving.driver import Driver


class Crawl:
    """Compares the polls of the test's threads, of members and of shell scripts since the last event."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self.reset()

    def reset(self) -> None:
        """Start counting real time anew."""
        self._event, self._began_at = self._driver.shared_event, time.monotonic()
        self._scripts: dict[int, Polls] = {}

    def note_jump(self) -> None:
        """Called before each jump, and so soon after each event."""
        if self._event != self._driver.shared_event:
            self.reset()

    @property
    def duration(self) -> float:
        """The real seconds that the polls have taken."""
        return time.monotonic() - self._began_at

    def note_script(self, pid: int, length: int) -> None:
        """Record that a ``sleep`` of a shell script has expired."""
        polls, now = self._scripts.setdefault(pid, Polls()), self._driver.now
        polls.is_stretched = now - polls.last > 2 * length
        polls.add(length, now, self._driver.shared_event)

    def explain(self, *, is_stuck: bool) -> Finding | None:
        """Describe the busiest loop, if it slows down time while jobs are active. Any thread may call this.

        Unless the test ``is_stuck``, say nothing about a few polls, or about a loop that ``stretch`` takes care of.
        """
        driver = self._driver
        event, now = driver.shared_event, driver.now
        # A loop that has been silent for half of the time has ended.
        loops = [(pid, each) for pid, each in self._loops() if each.event == event and 2 * each.last >= event + now]
        if not loops or not driver.link.has_jobs:
            return None
        pid, polls = max(loops, key=lambda each: each[1].number)
        is_covered = polls.length <= driver.stretch_limit or (polls.is_stretched and driver.is_stretching)
        if is_stuck:
            fewest: float = thresholds.STUCK_POLLS
        elif is_covered:
            fewest = math.inf if polls.is_stretched else thresholds.CRAWLING_DESPITE_STRETCH
        else:
            fewest = thresholds.CRAWLING_JUMPS
        if polls.number < fewest:
            return None
        fact = f"time crawls because {_name_loop(pid, polls.place)} has polled {polls.number:,} times"
        remedy = "use a longer polling interval or shorter jobs"
        if not is_covered:
            seconds = max(math.ceil(round(polls.length / MICROSECONDS, 4)), thresholds.SUGGESTED_STRETCH)
            remedy += f', or pass stretch="{seconds}s" to follow(), which {STRETCH_HIDES}'
        elif not polls.is_stretched:
            remedy += f": stretch only helps after {thresholds.EXACT_POLLS} polls in which nothing else happens"
        return Finding("clock-crawls", f"{fact} while no job has changed", remedy)

    def _loops(self) -> Iterator[tuple[int, Polls]]:
        """The polls of each loop, with the id of its process; 0 for the test's."""
        yield from ((0, thread.polls) for thread in self._driver.threads[:])
        yield from self._scripts.copy().items()
        if (members := self._driver.members) is not None:
            yield from members.read_polls()


def _name_loop(pid: int, place: str) -> str:
    if not place:
        return name_process(pid) if pid else "a thread of the test"
    return f"the loop at {place} in {name_process(pid)}" if pid else f"the loop at {place}"
