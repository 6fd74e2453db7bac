"""The rule: how time moves while something holds it, and what the user is told."""

from __future__ import annotations

import math
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import ClockError
from pytest_flux.clock import reports
from pytest_flux.clock.arbiter import JUMP, RUN, STAND, Arbiter, over_all, over_none
from pytest_flux.clock.driving import slow_time as slow_time_module
from pytest_flux.clock.driving.slow_time import SlowTime
from pytest_flux.clock.holds import CHANGED, FIRM, WAITING, WORKING, Hold
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.faults import NothingDue
from pytest_flux.system import process_table
from tests.clock.logic.fakes import S, begin

IDLE, BUSY, FUNCTION = (Hold(kind, 7, root=7) for kind in (WAITING, WORKING, FIRM))
STEP, HOUR = 1 / 32, 3600 * S


@pytest.fixture(autouse=True)
def process(monkeypatch, real):
    """What the system knows about any process, and what has been reported."""
    process = SimpleNamespace(sleep=None, reports=[])
    monkeypatch.setattr(process_table, "read_file", lambda _, name: b"/bin/tool\0" * (name == "cmdline"))
    monkeypatch.setattr(process_table, "start_time", lambda _: real.now - 10)
    monkeypatch.setattr(real_sleep, "seconds_left", lambda _: process.sleep)
    monkeypatch.setattr(reports, "report", process.reports.append)
    return process


@pytest.fixture
def arbiter(real):
    return Arbiter()


@pytest.fixture
def stand(arbiter, real):
    """Look until time moves, for at most a minute. Return how it moves, and after how many real seconds."""

    def stand(*holds, force=over_none, load=1):
        for count in range(60 * 32):
            real.now += STEP
            how, _ = arbiter.move([each._replace(cpu=real.now / load) for each in holds], 0, HOUR, HOUR, force)
            if how != STAND:
                return how, round(count * STEP, 1)
        return STAND, 60

    return stand


@pytest.mark.parametrize(
    ("holds", "load", "waiting", "forced"),
    [
        ([], 1, (JUMP, 0), (JUMP, 0)),
        ([IDLE], 1, (RUN, 0.1), (JUMP, 2)),
        ([IDLE, Hold(CHANGED, 8, root=7)], 1, (RUN, 0.1), (JUMP, 2)),
        ([BUSY], 1, (RUN, 2), (JUMP, 2)),
        ([BUSY], 4, (RUN, 8), (JUMP, 8)),
        ([BUSY], 99, (RUN, 20), (JUMP, 20)),
        ([FUNCTION], 1, (RUN, 20), (STAND, 60)),
    ],
)
def test_grace_periods(arbiter, stand, process, holds, load, waiting, forced):
    assert (stand(*holds, load=load), process.reports) == (waiting, [])
    arbiter.reset()
    assert stand(*holds, load=load, force=over_all) == forced
    assert len(process.reports) == (bool(holds) and forced[0] == JUMP)


@pytest.mark.parametrize("hold", [IDLE, BUSY])
def test_each_hold_gets_one_grace_period_and_one_report(stand, process, hold):
    other = hold._replace(pid=8, root=8)
    for holds, seconds, count in (([hold], 2, 1), ([hold], 0, 1), ([hold, other], 2, 2), ([], 0, 2), ([hold], 2, 3)):
        assert (stand(*holds, force=over_all), len(process.reports)) == ((JUMP, seconds), count)
    assert process.reports[0].fact.startswith("the clock jumped while a process (tool) is ")


def test_time_runs_at_real_speed_up_to_the_deadline(arbiter, stand, real):
    stand(IDLE)
    real.now += 3
    assert arbiter.move([IDLE], 0, 2 * S, HOUR) == (RUN, 2 * S)
    assert arbiter.move([BUSY], 2 * S, HOUR, HOUR) == (RUN, 3 * S)
    assert arbiter.move([], 3 * S, HOUR, HOUR) == (JUMP, HOUR)
    assert arbiter.move([IDLE], HOUR, 2 * HOUR, math.inf) == (STAND, HOUR)


@pytest.mark.parametrize(
    ("left", "event", "how"), [(61, 50, JUMP), (60, 50, STAND), (20, 1, STAND), (61, math.inf, STAND)]
)
def test_a_long_real_sleep_does_not_hold_an_earlier_event(arbiter, process, left, event, how):
    process.sleep = left
    assert (arbiter.move([IDLE], 0, S, event * S)[0], len(process.reports)) == (how, how == JUMP)


@pytest.fixture
def slow_time(driver, arbiter):
    driver.link.members = mock.Mock(last_woken=7, pids=list)
    return SlowTime(driver, arbiter, 60)


@pytest.mark.parametrize("excuse", [None, "no members", "terminal", "real timeout", "wakes soon", "works"])
def test_an_idle_process_is_named_once_and_then_fails_the_test(
    driver, arbiter, slow_time, process, capsys, monkeypatch, excuse
):
    monkeypatch.setattr(slow_time_module, "os", SimpleNamespace(isatty=lambda _: excuse == "terminal", getpid=int))
    begin(driver, None, driver.leader, has_real_timeout=excuse == "real timeout")
    driver.link.members = None if excuse == "no members" else driver.members
    process.sleep = 30 if excuse == "wakes soon" else None
    arbiter.holds, arbiter.is_running = [BUSY if excuse == "works" else IDLE], True
    for seconds, lines in ((9, 0), (11, 1), (59, 0), (60, 0)):
        assert driver.leader.error is None
        arbiter.waited = arbiter.duration = seconds
        slow_time.note_hold(math.inf, math.inf, math.inf)
        assert capsys.readouterr().err.count("real time because process 7") == lines
    assert ("for 60 s because process 7 (tool) is waiting" in str(driver.leader.error)) == (not excuse)


def crawl(driver, slow_time, real, seconds, due, polls=50):
    for _ in range(polls):
        slow_time.note_jump(driver.now + S // 2, due)
    driver.set_time(driver.now + S // 2)
    real.now += seconds


@pytest.mark.parametrize(("due", "fails"), [(11 * S + 1, True), (11 * S, False), (math.inf, False)])
def test_polls_that_make_time_crawl(driver, slow_time, real, capsys, due, fails):
    driver.set_time(100 * S)
    slow_time.note_jump(due, due)
    for seconds, lines in ((10.25, 0), (51, 1), (0, 0)):
        assert driver.leader.error is None
        crawl(driver, slow_time, real, seconds, 100 * S + due)
        assert capsys.readouterr().err.count("in 10 real seconds because process 7") == lines
    assert ("only 1 s in 61 real" in str(driver.leader.error)) == fails


def test_work_between_a_few_short_sleeps_is_no_crawl(driver, slow_time, real):
    for polls in (1, 48, 1):
        assert driver.leader.error is None
        crawl(driver, slow_time, real, 100, 3600 * S, polls)
    assert isinstance(driver.leader.error, ClockError)


@pytest.mark.parametrize(("jump", "due"), [(S, 3600 * S), (1, S // 2 + 1)])
def test_a_long_jump_or_an_event_ends_the_crawl(driver, slow_time, real, capsys, jump, due):
    crawl(driver, slow_time, real, 100, due)
    slow_time.note_jump(driver.now + jump, due)
    assert (driver.leader.error, capsys.readouterr().err) == (None, "")


@pytest.mark.parametrize(("has_thread", "timeout"), [(False, 0.5), (True, 10)])
def test_a_wait_that_nothing_can_end_fails(driver, slow_time, real, monkeypatch, has_thread, timeout):
    monkeypatch.setattr(slow_time_module, "has_unfollowed_thread", lambda _: has_thread)
    wait = begin(driver, None, driver.leader, has_real_timeout=True)
    slow_time.note_nothing_due(is_stepping=False)
    slow_time.note_hold(S, S, S)
    for seconds in (99, timeout, STEP):
        assert not wait.is_over
        real.now += seconds
        slow_time.note_nothing_due(is_stepping=False)
    assert wait.is_over
    assert isinstance(driver.leader.error, NothingDue)


@pytest.mark.parametrize("is_waiting", [False, True])
def test_a_running_thread_or_a_real_timeout_may_end_the_wait(driver, slow_time, real, is_waiting):
    if is_waiting:
        begin(driver, None, driver.leader, has_real_timeout=True)
        driver.link.is_busy = True
    for _ in range(3):
        slow_time.note_nothing_due(is_stepping=False)
        real.now += 99
    assert driver.leader.error is None
