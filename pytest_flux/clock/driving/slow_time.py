"""Under ``follow()``, say why time is slow, and fail the test instead of letting it hang."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from pytest_flux import _host
from pytest_flux.clock import thresholds
from pytest_flux.clock.driving.crawl import Crawl
from pytest_flux.clock.driving.lost_time import LostTime
from pytest_flux.clock.errors import ClockError, NothingDue
from pytest_flux.clock.following.interruption import interrupt_thread
from pytest_flux.clock.following.threads import has_unfollowed_thread
from pytest_flux.clock.following.wait import MICROSECONDS
from pytest_flux.clock.holds import FIRM, WAITING
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.clock.inspection.descriptions import explain, name_process
from pytest_flux.clock.reports import STRETCH_HIDES
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.arbiter import Arbiter
    from pytest_flux.clock.driving.driver import Driver


_SPINNING = "a thread of the test polls the instance without a pause; call time.sleep() between the polls"


def _has_reader() -> bool:
    """Whether stderr goes to pytest or a terminal. Otherwise it may be that of a tool, on which a test asserts."""
    return _host.current().takes_findings or os.isatty(2)


class SlowTime:
    """``timeout`` limits the real seconds for which something that does no work may keep time from jumping."""

    def __init__(self, driver: Driver, arbiter: Arbiter, timeout: float) -> None:
        self.crawl = Crawl(driver)
        self._driver = driver
        self._arbiter = arbiter
        self._timeout = timeout
        self._lost_in_hold, self._lost_in_crawl = LostTime(), LostTime()
        self._stuck_since: float | None = None
        # The real and the virtual time since which each jump has been short.
        self._crawling_since = time.monotonic(), driver.now
        self._short_jumps = self._deadlines = 0
        # The driver's count of readings, when it last grew, and since when it has kept growing while time ran.
        self._readings, self._read_at, self._reading_since = 0, -math.inf, 0.0

    def note_pause(self) -> None:
        """Record that a debugger has stopped the test. That is not slow time."""
        self._arbiter.skip()
        self.crawl.reset()
        self._stuck_since, self._crawling_since = None, (time.monotonic(), self._driver.now)

    def note_jump(self, goal: float, due: float) -> None:
        """Record a jump to ``goal``, with the next event ``due``. Fail if the polls of members make time crawl."""
        driver, real = self._driver, time.monotonic()
        self._stuck_since, self._deadlines = None, 0
        self._short_jumps += 1
        self.crawl.note_jump()
        is_slow = self.crawl.duration > thresholds.NOTICE and _has_reader()
        if is_slow and (finding := self.crawl.explain(is_stuck=False)):
            self._arbiter.explain_delay(str(finding))
        if goal - driver.now >= MICROSECONDS or goal == due or driver.members is None:
            self._crawling_since, self._short_jumps = (real, driver.now), 0
            return
        elapsed, passed = real - self._crawling_since[0], driver.now - self._crawling_since[1]
        counted = self._lost_in_crawl.subtract_from(elapsed, [driver.members.last_woken])
        is_hopeless = counted > self._timeout and thresholds.MOST_TIMEOUTS * passed < due - driver.now < math.inf
        if self._short_jumps >= thresholds.CRAWLING_JUMPS and (is_hopeless or elapsed > thresholds.NOTICE):
            remedy = "use a longer polling interval"
            if not driver.is_stretching:
                remedy += f", or pass stretch=True to follow(), which {STRETCH_HIDES}"
            text = f"the clock has moved only {passed / MICROSECONDS:.0f} s in {elapsed:.0f} real seconds because"
            text += f" {name_process(driver.members.last_woken)} polls many times a second; {remedy}"
            if is_hopeless:
                self._fail(text)
            else:
                self._arbiter.explain_delay(text)

    def measure_hold(self) -> float:
        """The real seconds for which time has been held, without the wait for a CPU. Call this after each look."""
        return self._lost_in_hold.subtract_from(self._arbiter.duration, (hold.pid for hold in self._arbiter.holds))

    def note_hold(self, due: float, deadline: float, horizon: float) -> None:
        """Record that time is held before the instance's next event, the earliest deadline and the end of a step."""
        driver, arbiter, self._stuck_since = self._driver, self._arbiter, None
        held = self.measure_hold()
        if not arbiter.is_running:
            return
        self._deadlines += driver.now >= deadline
        if self._deadlines > 2:
            # Deadlines that keep passing are only polls, so the test waits for its own.
            deadline = min(math.inf if (wait := driver.leader.open_wait) is None else wait.deadline, horizon)
        ahead = ((deadline if due == math.inf else due) - driver.now) / MICROSECONDS
        is_spinning = self._is_spinning(held) and self._timeout < ahead < math.inf
        arbiter.explain_delay()
        if is_spinning or self._is_hopeless(held, ahead):
            cause = _SPINNING if is_spinning else explain(arbiter.holds)
            self._fail(f"the clock has run in real time for {self._timeout:g} s because {cause}")

    def _is_hopeless(self, held: float, ahead: float) -> bool:
        """Whether something idle has held time for the timeout, and more seconds than that are still ``ahead``.

        ``held`` is the duration of the holds, without the wait for a CPU.
        """
        driver, arbiter = self._driver, self._arbiter
        idle = [hold for hold in arbiter.holds if hold.kind in (WAITING, FIRM)]
        waited = held if any(hold.kind == FIRM for hold in idle) else arbiter.waited
        if not idle or waited < self._timeout or ahead <= arbiter.duration:
            return False
        if ahead == math.inf:
            # Only fail if nothing limits the wait for a tool. At a terminal, the tool may be waiting for its user.
            is_tool = (driver.members is not None or driver.link.has_ended) and idle[0].pid != os.getpid()
            if not is_tool or self._has_real_timeout() or os.isatty(0):
                return False
        # A process that has slept all this time, and will wake soon, may well be about to finish.
        left = real_sleep.seconds_left(idle[0].pid) or 0.0
        return not thresholds.POLLING_SLEEP < left < self._timeout or waited > 2 * self._timeout

    def _is_spinning(self, held: float) -> bool:
        """Whether only busy threads hold time, and have kept querying the instance for the whole timeout."""
        now = time.monotonic()
        if now - self._read_at > thresholds.SPINNING_GAP:
            self._reading_since = now
        if self._readings != self._driver.readings:
            self._readings, self._read_at = self._driver.readings, now
        are_threads = all(hold.pid == os.getpid() and hold.kind != WAITING for hold in self._arbiter.holds)
        return are_threads and min(now - self._reading_since, held) > self._timeout

    def _has_real_timeout(self) -> bool:
        return any(wait.has_real_timeout for wait in self._driver.open_waits())

    def _fail(self, text: str) -> None:
        self._arbiter.reset()
        self._crawling_since = time.monotonic(), self._driver.now
        self._driver.fail(ClockError(text))
        interrupt_thread(self._driver.leader)

    def note_nothing_due(self, *, is_stepping: bool) -> None:
        """Record that nothing holds time and nothing is due. Raise NothingDue in the test if that lasts."""
        driver, now = self._driver, time.monotonic()
        if (driver.has_running and not is_stepping) or (driver.link.is_busy and self._has_real_timeout()):
            self._stuck_since = None
        elif self._stuck_since is None:
            self._stuck_since = now
        elif now - self._stuck_since > thresholds.DEADLOCK:
            has_others = has_unfollowed_thread(driver.threads[:]) or bool(driver.members and driver.members.pids())
            if not has_others or now - self._stuck_since > thresholds.DEADLOCK_BESIDE_OTHERS:
                self._stuck_since = None
                driver.fail(NothingDue("the test is waiting, but nothing more is due in the instance"))
