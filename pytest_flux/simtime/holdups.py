"""Tell the user why time does not jump, and fail the test instead of letting it hang."""

from __future__ import annotations

import math
import sys
from typing import TYPE_CHECKING

from pytest_flux.simtime.activity import WAITING, Activity
from pytest_flux.simtime.errors import ClockError, NothingDue
from pytest_flux.simtime.interruption import interrupt_thread
from pytest_flux.simtime.pace import NOTICE_AFTER, Pace, describe, name_process, suggest_remedy
from pytest_flux.simtime.threads import describe_threads, has_active_stranger
from pytest_flux.simtime.wait import MICROSECONDS
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.simtime.driver import Driver
    from pytest_flux.simtime.wait import FollowedThread

_STUCK, _STUCK_BESIDE_OTHERS = 0.5, 10.0
"""Real seconds after which a wait that nothing can end fails. Members and other threads get longer to end it."""

_FEWEST_JUMPS = 50
"""Fewer short jumps are no polling: the program has been working between them."""

_MOST_WINDOWS = 10
"""A crawling clock fails the test if it would need this many more timeouts to reach the next event."""

_SPINNING = "a thread of the test polls the instance without a pause; call time.sleep() between the polls"


class Holdups:
    """``timeout`` limits the real seconds for which an idle process or thread may keep time from jumping."""

    def __init__(self, driver: Driver, pace: Pace, timeout: float) -> None:
        self._driver = driver
        self._pace = pace
        self._timeout = timeout
        self._has_explained = False
        self._stuck_since: float | None = None
        # The real and the virtual time since which each jump has been short.
        self._crawling_since: tuple[float, int] | None = None
        self._short_jumps = 0
        # The driver's count of readings, when it last grew, and since when it has kept growing while time flowed.
        self._readings, self._read_at, self._reading_since = 0, -math.inf, 0.0

    def note_progress(self) -> None:
        """Record that something is due or at work."""
        self._stuck_since = None

    def note_jump(self, goal: float, due: float, pid: int) -> None:
        """Record a jump to ``goal``, with the next event ``due``. Fail if the polls of members make time crawl."""
        driver, real = self._driver, time.monotonic()
        if goal - driver.now >= MICROSECONDS or goal == due or self._crawling_since is None:
            self._crawling_since, self._short_jumps = (real, driver.now), 0
        self._short_jumps += 1
        if self._short_jumps < _FEWEST_JUMPS:
            return
        elapsed, passed = real - self._crawling_since[0], driver.now - self._crawling_since[1]
        is_hopeless = elapsed > self._timeout and due != math.inf and due - driver.now > _MOST_WINDOWS * passed
        if not is_hopeless and (self._has_explained or elapsed < NOTICE_AFTER):
            return
        remedy = "use a longer polling interval" if driver.is_stretching else "pass stretch=True to follow()"
        text = f"the clock has moved only {passed / MICROSECONDS:.0f} s in {elapsed:.0f} real seconds"
        text += f" because {name_process(pid)} polls many times a second; {remedy}"
        if is_hopeless:
            self._crawling_since = None
            self._fail(text)
        else:
            self._has_explained = True
            print(f"pytest-flux: {text}", file=sys.stderr)

    def note_flow(self, activity: Activity, running: list[FollowedThread], ahead: float) -> None:
        """Record that ``activity`` holds the clock to real time, ``ahead`` seconds before the next event."""
        if (
            activity.state != WAITING
            and not activity.pid
            and self._is_spinning()
            and self._timeout < ahead < math.inf
        ):
            self._pace.reset()
            self._fail(f"the clock has run in real time for {self._timeout:g} s because {_SPINNING}")
        if ahead == math.inf and activity.pid and self._may_wait_for_ever():
            ahead = sys.float_info.max
        is_hopeless = self._pace.is_hopeless(activity, self._timeout, ahead)
        if not is_hopeless and (self._has_explained or self._pace.duration < NOTICE_AFTER):
            return
        is_thread = activity.state == WAITING and not activity.pid and bool(running)
        cause = describe_threads(running) if is_thread else describe(activity)
        if is_hopeless:
            self._pace.reset()
            has_members, has_ended = self._driver.members is not None, self._driver.lookout.has_ended
            remedy = suggest_remedy(activity, has_members=has_members, has_ended=has_ended)
            if is_thread and running == [self._driver.leader]:
                remedy = "use a wait that follows the clock, such as those of `selectors` (see docs/clock.rst)"
            text = f"the clock has run in real time for {self._timeout:g} s because {cause}; {remedy}"
            self._fail(text)
        else:
            self._has_explained = True
            print(f"pytest-flux: the clock runs in real time because {cause}", file=sys.stderr)

    def _is_spinning(self) -> bool:
        """Whether busy threads have queried the instance every second for the whole timeout."""
        now = time.monotonic()
        if now - self._read_at > 1:
            self._reading_since = now
        if self._readings != self._driver.readings:
            self._readings, self._read_at = self._driver.readings, now
        return min(now - self._reading_since, self._pace.duration) > self._timeout

    def _fail(self, text: str) -> None:
        self._driver.fail(ClockError(text))
        interrupt_thread(self._driver.leader)

    def _may_wait_for_ever(self) -> bool:
        """Whether nothing limits the wait for a tool. At a terminal, the tool may be waiting for its user."""
        driver = self._driver
        has_real_timeout = any(wait.has_real_timeout for wait in driver.open_waits())
        is_tool = driver.members is not None or driver.lookout.has_ended
        return is_tool and not has_real_timeout and not os.isatty(0)

    def note_nothing_due(self, *, is_stepping: bool = False) -> None:
        """Record that everything rests and nothing is due. Raise NothingDue in the test if that lasts."""
        driver, now = self._driver, time.monotonic()
        has_real_timeout = any(wait.has_real_timeout for wait in driver.open_waits())
        if (driver.has_running and not is_stepping) or (driver.lookout.is_busy and has_real_timeout):
            self._stuck_since = None
        elif self._stuck_since is None:
            self._stuck_since = now
        elif now - self._stuck_since > _STUCK:
            has_others = has_active_stranger(driver.threads[:]) or bool(driver.members and driver.members.pids())
            if not has_others or now - self._stuck_since > _STUCK_BESIDE_OTHERS:
                self._stuck_since = None
                driver.fail(NothingDue("the test is waiting, but nothing more is due in the instance"))
