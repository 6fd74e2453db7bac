"""How fast time passes while something does not wait on the clock, and what the user is told."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from pytest_flux import ClockError
from pytest_flux.faults import NothingDue
from pytest_flux.launcher import forkserver
from pytest_flux.simtime import holdups as holdups_module
from pytest_flux.simtime import pace as pace_module
from pytest_flux.simtime import real_sleep
from pytest_flux.simtime.activity import WAITING, WORKING, Activity
from pytest_flux.simtime.holdups import Holdups
from pytest_flux.simtime.pace import LONGEST_PAUSE, SHORTEST_PAUSE, Pace, describe, name_process, suggest_remedy
from pytest_flux.system import process_table
from tests.simtime.logic.fakes import S, begin

IDLE, BUSY = Activity(WAITING, 7), Activity(WORKING, 7)
STEP = 1 / 32


@pytest.fixture(autouse=True)
def process(monkeypatch):
    """What the system knows about process 7."""
    process = SimpleNamespace(command=b"/usr/bin/python3\0/a/tool.py\0", environment=b"", sleep=None)
    monkeypatch.setattr(process_table, "read_file", lambda *_: process.command)
    monkeypatch.setattr(process_table, "name_of", lambda _: "zombie")
    monkeypatch.setattr(process_table, "environment_of", lambda _: process.environment)
    monkeypatch.setattr(real_sleep, "seconds_left", lambda _: process.sleep)
    monkeypatch.setattr(pace_module, "describe_wait", lambda _, thread: f"input in {thread}")
    return process


@pytest.fixture
def pace(real):
    return Pace()


def look(pace, real, *activities, after=STEP):
    for activity in activities:
        real.now += after
        pace.note(activity)
    return pace.is_flowing


def test_time_flows_after_a_tenth_of_a_second_of_waiting(pace, real):
    assert not look(pace, real, *[IDLE] * 4)
    assert pace.take(1) == 0
    assert look(pace, real, IDLE)
    assert (pace.take(STEP), pace.take(-1), pace.take(1), pace.take(1)) == (STEP, 0, 3 * STEP, 0)
    look(pace, real, BUSY, IDLE, after=2)
    assert (pace.take(9), pace.idle, pace.duration) == (4, 2, 4 + 4 * STEP)


def test_work_and_slow_looks_are_not_waiting(pace, real):
    assert not look(pace, real, *[IDLE, BUSY] * 10)
    assert not look(pace, real, IDLE, IDLE, IDLE, after=1)


def test_time_flows_after_two_cpu_seconds_or_twenty_real_ones(pace, real):
    assert not look(pace, real, BUSY, BUSY._replace(cpu=5), BUSY._replace(cpu=7))
    assert look(pace, real, BUSY._replace(cpu=7.5))
    pace.reset()
    assert not look(pace, real, BUSY, BUSY, after=20)
    pace.skip()
    assert not look(pace, real, BUSY, after=100)
    assert look(pace, real, BUSY)


def test_the_first_looks_are_frequent(pace, real):
    assert (pace.is_early, pace.pause) == (True, SHORTEST_PAUSE)
    look(pace, real, BUSY, BUSY, after=0.25)
    assert (pace.is_early, pace.pause) == (False, pytest.approx(0.006))
    look(pace, real, BUSY, after=1)
    assert pace.pause == LONGEST_PAUSE


@pytest.mark.parametrize(
    ("activity", "idle", "ahead", "sleep", "expected"),
    [
        (IDLE, 10, 99, None, True),
        (BUSY, 10, 99, None, False),
        (IDLE, 9, 99, None, False),
        (IDLE, 10, 10, None, False),
        (IDLE, 10, math.inf, None, False),
        (IDLE, 20, 99, 5, False),
        (IDLE, 21, 99, 5, True),
        (IDLE, 10, 99, 1, True),
        (IDLE, 10, 99, 10, True),
    ],
)
def test_when_waiting_is_hopeless(pace, process, activity, idle, ahead, sleep, expected):
    pace.idle = pace.duration = idle
    process.sleep = sleep
    assert pace.is_hopeless(activity, 10, ahead) == expected


def test_descriptions(process):
    assert describe(BUSY) == "process 7 (python3 tool.py) is computing"
    assert describe(IDLE).endswith("is waiting for input in 7")
    assert describe(IDLE._replace(thread=8)).endswith("input in 8")
    assert name_process(0) == "a thread or process"
    process.command = b"python\0-c\0" + forkserver._PROGRAM.encode()
    assert name_process(7) == "process 7 (zombie)"
    for command, name in ((b"", "zombie"), (b"x" * 60, "x" * 60), (b"x" * 61, "x" * 57 + "...")):
        process.command = command
        assert name_process(7) == f"process 7 ({name})"


def test_remedies(process):
    assert "start the thread" in suggest_remedy(Activity(WAITING), has_members=False)
    assert "processes=True" in suggest_remedy(IDLE, has_members=False)
    process.environment = b"PYTEST_FLUX_FOLLOW=/x\0"
    assert "has outlived" in suggest_remedy(IDLE, has_members=False)
    assert "has not joined" in suggest_remedy(IDLE, has_members=True)
    assert "a wait that follows the clock" in suggest_remedy(IDLE._replace(thread=8), has_members=True)
    assert "the instance has ended" in suggest_remedy(IDLE, has_members=True, has_ended=True)
    process.environment, process.command = b"", b"redis\0"
    assert "clock.advance()" in suggest_remedy(IDLE, has_members=False)


@pytest.fixture
def holdups(driver, pace):
    return Holdups(driver, pace, 60)


def test_an_idle_process_is_named_once_and_then_fails_the_test(driver, pace, holdups, capsys):
    for seconds, lines in ((9, 0), (10, 1), (59, 0)):
        pace.idle = pace.duration = seconds
        holdups.note_flow(IDLE, [driver.leader], 3600)
        assert capsys.readouterr().err.count("real time because process 7") == lines
    driver.leader.check()
    pace.idle = 60
    holdups.note_flow(IDLE, [], 3600)
    with pytest.raises(ClockError, match=r"for 60 s because process 7 .*; start it and wait for it inside"):
        driver.leader.check()
    assert pace.idle == 0


@pytest.mark.parametrize("excuse", [None, "no members", "terminal", "real timeout"])
def test_an_idle_process_fails_the_test_although_nothing_is_due(driver, pace, holdups, monkeypatch, excuse):
    monkeypatch.setattr(holdups_module, "os", SimpleNamespace(isatty=lambda _: excuse == "terminal"))
    errors = []
    holdups._driver = SimpleNamespace(
        members=None if excuse == "no members" else object(),
        open_waits=lambda: [SimpleNamespace(has_real_timeout=excuse == "real timeout")],
        fail=errors.append,
        leader=driver.leader,
        lookout=driver.lookout,
    )
    pace.idle = pace.duration = 60
    holdups.note_flow(IDLE, [], math.inf)
    assert [type(error) for error in errors] == ([] if excuse else [ClockError])


def test_an_idle_thread_is_named(driver, pace, holdups, monkeypatch):
    monkeypatch.setattr(holdups_module, "describe_threads", lambda _: "thread 'poller' is waiting")
    pace.idle = 60
    holdups.note_flow(Activity(WAITING), [driver.leader], 3600)
    with pytest.raises(ClockError, match="because thread 'poller'"):
        driver.leader.check()


def crawl(driver, holdups, real, seconds, due, polls=50):
    for _ in range(polls):
        holdups.note_jump(driver.now + S // 2, due, 7)
    driver.set_time(driver.now + S // 2)
    real.now += seconds


@pytest.mark.parametrize(("due", "fails"), [(11 * S + 1, True), (11 * S, False), (math.inf, False)])
def test_polls_that_make_time_crawl(driver, holdups, real, capsys, due, fails):
    driver.set_time(100 * S)
    for seconds, lines in ((10, 0), (51, 1), (0, 0)):
        assert driver.leader.error is None
        crawl(driver, holdups, real, seconds, 100 * S + due)
        assert capsys.readouterr().err.count("in 10 real seconds because process 7") == lines
    assert ("only 1 s in 61 real" in str(driver.leader.error)) == fails


def test_work_between_a_few_short_sleeps_is_no_crawl(driver, holdups, real):
    for polls in (1, 48, 1):
        assert driver.leader.error is None
        crawl(driver, holdups, real, 100, 3600 * S, polls)
    assert isinstance(driver.leader.error, ClockError)


@pytest.mark.parametrize(("jump", "due"), [(S, 3600 * S), (1, S // 2 + 1)])
def test_a_long_jump_or_an_event_ends_the_crawl(driver, holdups, real, capsys, jump, due):
    crawl(driver, holdups, real, 100, due)
    holdups.note_jump(driver.now + jump, due, 7)
    assert (driver.leader.error, capsys.readouterr().err) == (None, "")


@pytest.mark.parametrize(("has_stranger", "patience"), [(False, 0.5), (True, 10)])
def test_a_wait_that_nothing_can_end_fails(driver, holdups, real, monkeypatch, has_stranger, patience):
    monkeypatch.setattr(holdups_module, "has_active_stranger", lambda _: has_stranger)
    wait = begin(driver, None, driver.leader, has_real_timeout=True)
    holdups.note_nothing_due()
    holdups.note_progress()
    for seconds in (99, patience, STEP):
        assert not wait.is_over
        real.now += seconds
        holdups.note_nothing_due()
    assert wait.is_over
    assert isinstance(driver.leader.error, NothingDue)


@pytest.mark.parametrize("is_waiting", [False, True])
def test_a_running_thread_or_a_real_timeout_may_end_the_wait(driver, holdups, real, is_waiting):
    if is_waiting:
        begin(driver, None, driver.leader, has_real_timeout=True)
        driver.lookout.is_busy = True
    for _ in range(3):
        holdups.note_nothing_due()
        real.now += 99
    assert driver.leader.error is None
