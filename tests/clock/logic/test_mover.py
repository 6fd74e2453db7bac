"""Each call of ``_move`` is one round of the thread that moves time."""

from __future__ import annotations

import math
from unittest import mock

import pytest

from pytest_flux import ClockError
from pytest_flux.clock.arbiter import over_none
from pytest_flux.clock.driving import mover as mover_module
from pytest_flux.clock.driving import slow_time
from pytest_flux.clock.driving.members import Members
from pytest_flux.clock.driving.mover import Mover
from pytest_flux.clock.driving.stepping import NOTHING_DUE, TOO_LATE, Stepper
from pytest_flux.clock.following import threads
from pytest_flux.clock.following.threads import ThreadWatch
from pytest_flux.clock.following.wait import Step
from pytest_flux.clock.holds import CHANGED, WAITING, WORKING, Hold
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.clock.inspection.thread_states import BLOCKED, PASSIVE, RUNNING, UNKNOWN
from pytest_flux.clock.thresholds import EARLY_HOLD, LONGEST_PAUSE, SHORTEST_PAUSE
from pytest_flux.faults import NothingDue
from pytest_flux.system import process_table
from tests.clock.logic.fakes import NO_PID, S, begin

STEP = 1 / 32


@pytest.fixture
def mover(driver, real):
    return Mover(driver, 60)


@pytest.fixture
def members(driver, mover):
    """One member, which is due at second 30."""
    members = mover._members = mock.create_autospec(Members, instance=True)
    members.outsiders = mock.Mock()
    members.last_woken, members.may_jump_locally = 7, False
    members.next_deadline.return_value = 30 * S
    members.check_polled_waits.return_value = members.is_last_woken_running.return_value = False
    return members


@pytest.fixture
def seen(monkeypatch):
    """The state and the CPU time of each thread that is outside our waits."""
    seen = [BLOCKED, 0.0]
    monkeypatch.setattr(threads, "read_thread", lambda *_: tuple(seen))
    return seen


def move(mover, real, rounds):
    for _ in range(rounds):
        real.now += STEP
        pause = mover._move()
    return pause


def test_events_come_before_threads(driver, instance, mover):
    instance.timers = [5, 10, 99]
    waits = [begin(driver, 10, driver.leader), begin(driver, 10)]
    assert (mover._move(), driver.now, instance.looks[-1]["first"]) == (0, 5 * S, False)
    assert (mover._move(), driver.now, instance.looks[-1]["first"]) == (LONGEST_PAUSE, 10 * S, True)
    assert ([wait.is_over for wait in waits], driver.due, len(instance.looks)) == ([True, False], 99 * S, 3)


def test_pedantic_delays_end_before_a_thread_that_is_due_wakes(driver, instance, mover):
    wait, instance.is_delaying = begin(driver, 0, driver.leader), True
    mover._move()
    assert (instance.is_delaying, wait.is_over) == (False, False)
    mover._move()
    assert wait.is_over


def test_a_thread_that_an_executor_has_released_races_with_pedantic_delays(driver, instance, mover):
    wait, instance.is_delaying = begin(driver, None, driver.leader), True
    driver.wake_next(wait)
    mover._move()
    assert (instance.is_delaying, wait.is_over, driver.due) == (True, True, -math.inf)


@pytest.mark.parametrize(("kind", "delaying"), [(WORKING, [True, True]), (WAITING, [True, False])])
def test_pedantic_delays_last_while_something_is_working(driver, instance, mover, kind, delaying):
    begin(driver, 10, driver.leader)
    instance.holds, instance.is_delaying = [Hold(kind, NO_PID)], True
    for expected in delaying:
        mover._move()
        assert (instance.is_delaying, driver.now) == (expected, 0)


@pytest.mark.parametrize(("timer", "deadline"), [(0.5, 1), (99, 10)])
def test_an_event_of_the_instance_ends_stretching(driver, instance, mover, timer, deadline):
    instance.timers = [100 + timer]
    driver.look(100 * S)
    with driver.stretching():
        wait = begin(driver, 0.999, driver.leader)
        while not wait.is_over:
            mover._move()
    assert driver.now / S == pytest.approx(100 + deadline, abs=0.01)


def test_the_instance_is_asked_again_while_a_thread_expects_an_answer(driver, instance, mover):
    begin(driver, None, driver.leader)
    driver.due, driver.leader.asked, instance.timers = 99 * S, 1, [5]
    mover._move()
    assert (driver.now, driver.leader.asked) == (5 * S, 0)


def test_a_thread_does_not_wake_while_the_event_has_effects(driver, instance, mover):
    wait = begin(driver, 10, driver.leader)
    instance.on_look = lambda: instance.looks[1:] and setattr(instance, "holds", [Hold(WORKING)])
    assert (mover._move(), driver.now, wait.is_over) == (0, 10 * S, False)


def test_time_does_not_jump_over_input(driver, instance, mover):
    instance.timers = [99]
    begin(driver, 10, driver.leader, is_done=lambda: True)
    mover._move()
    assert (driver.now, driver.due) == (0, 99 * S)


@pytest.mark.parametrize("state", ["", WAITING])
def test_our_clocks_move_before_a_process_can_be_woken(driver, instance, mover, real, state):
    instance.is_busy, instance.holds, behind = True, [Hold(state)] * bool(state), []
    begin(driver, 10, driver.leader)
    instance.on_look = lambda: behind.append(instance.looks[-1]["to"] * S - driver.now)
    while not driver.now:
        move(mover, real, 1)
    assert set(behind) == {0}


def test_our_clocks_do_not_pass_the_guard_of_a_fault(driver, instance, mover):
    instance.is_busy, instance.timers, instance.barrier = True, [1e-6], 0
    begin(driver, 10, driver.leader)
    mover._move()
    assert driver.now == 0


def test_time_flows_beside_an_idle_process(driver, instance, mover, real):
    instance.holds, instance.now = [Hold(WAITING, NO_PID)], 5
    driver.look()
    wait = begin(driver, 0.15, driver.leader)
    move(mover, real, 4)
    assert driver.now == 5 * S
    assert move(mover, real, 1) > SHORTEST_PAUSE
    assert (driver.now, mover.arbiter.holds[0].pid, wait.is_over) == (5.125 * S, NO_PID, False)
    assert (move(mover, real, 1), driver.now, wait.is_over) == (SHORTEST_PAUSE, 5.15 * S, True)
    instance.holds = []
    begin(driver, 10, driver.leader)
    mover._move()
    assert (driver.now, mover.arbiter.is_running) == (15.15 * S, False)


@pytest.mark.parametrize(("timers", "fails"), [([], True), ([3000], True), ([100], False)])
def test_an_idle_process_fails_the_test_if_the_next_event_is_far(driver, instance, mover, real, timers, fails):
    instance.holds, instance.timers = [Hold(WAITING)], timers
    begin(driver, 3600, driver.leader)
    move(mover, real, 5)
    real.now += 61
    mover._move()
    assert isinstance(driver.leader.error, ClockError) == fails


def test_nothing_is_due(driver, instance, mover, real, monkeypatch):
    monkeypatch.setattr(slow_time, "has_unfollowed_thread", lambda _: False)
    begin(driver, None, driver.leader)
    for change in ({"holds": [Hold(WORKING)]}, {"timers": [1]}, {}):
        move(mover, real, 12)
        assert driver.leader.error is None
        with mock.patch.multiple(instance, is_busy=False, **change):
            mover._move()
    move(mover, real, 12)
    assert isinstance(driver.leader.error, NothingDue)


def test_the_instance_is_left_alone_while_a_thread_or_a_new_program_works(
    driver, instance, mover, real, seen, monkeypatch
):
    seen[0] = RUNNING
    move(mover, real, 3)
    real.cpu += 1
    move(mover, real, 1)
    real.cpu += 2.5
    move(mover, real, 1)
    assert (instance.looks, mover.arbiter.is_running) == ([], True)
    driver.set_time(S)
    driver.note_program()
    driver.children.add(7)
    begin(driver, 10, driver.leader)
    monkeypatch.setattr(mover_module, "find_runnable", mock.Mock(side_effect=[7, 0, 0]))
    monkeypatch.setattr(mover_module, "is_runnable", lambda _: False)
    move(mover, real, 2)
    assert (instance.looks, mover.arbiter.duration) == ([], STEP)
    move(mover, real, 1)
    assert instance.looks[0]["programs"] == [7]


def test_the_running_command_of_a_script_saves_only_the_first_looks(driver, instance, mover, real, monkeypatch):
    driver.note_program()
    driver.children.add(7)
    begin(driver, 10, driver.leader)
    monkeypatch.setattr(process_table, "has_proc", lambda: True)
    monkeypatch.setattr(process_table, "descendants", lambda _: [8])
    for module in (process_table, mover_module):
        monkeypatch.setattr(module, "is_runnable", lambda pid: pid == 8)
    while mover.arbiter.duration < EARLY_HOLD:
        move(mover, real, 1)
        assert (instance.looks, driver.now) == ([], 0)
    move(mover, real, 1)
    assert instance.looks


@pytest.mark.parametrize(("state", "now"), [(PASSIVE, 10), (BLOCKED, 0)])
def test_time_jumps_beside_a_thread_that_only_another_can_wake(driver, mover, real, seen, state, now):
    seen[0], wait = state, begin(driver, 10)
    move(mover, real, 3)
    assert (driver.now, wait.is_over) == (now * S, bool(now))


def test_a_thread_that_has_sent_a_request_since_the_last_round_is_working(driver, mover, real, seen):
    for _ in range(9):
        driver.before_request(None, "kvs.lookup")
        move(mover, real, 1)
    assert not mover.arbiter.is_running


def test_time_stands_still_in_a_debugger(driver, mover, real, seen, monkeypatch):
    monkeypatch.setattr(mover_module, "is_in_debugger", mock.Mock(side_effect=[False, True, False]))
    for _ in range(3):
        real.now += 99
        mover._move()
    assert (driver.now, mover.arbiter.duration) == (0, 0)


def test_a_member_may_jump_until_anything_else_is_due(driver, instance, mover, members):
    instance.timers = [50]
    begin(driver, 40, driver.leader)
    assert (mover._move(), driver.now) == (SHORTEST_PAUSE, 30 * S)
    assert [call[0] for call in members.method_calls if "_jumps" in call[0]] == ["end_local_jumps"]
    members.wake_first.assert_called_once_with(30 * S, 40 * S)
    members.may_jump_locally, looks = True, len(instance.looks)
    driver.set_time(35 * S)
    mover._move()
    members.is_last_woken_running.return_value = True
    mover._move()
    assert len(instance.looks) == looks


def test_the_test_wakes_before_a_member(driver, mover, members):
    wait = begin(driver, 30, driver.leader)
    members.check_polled_waits.side_effect = [True, False]
    mover._move()
    assert (driver.now, driver.due) == (0, -math.inf)
    mover._move()
    assert (wait.is_over, members.wake_first.called, driver.due) == (True, False, 30 * S)


def test_members_are_woken_while_time_flows(driver, instance, mover, members, real):
    instance.holds = [Hold(WAITING)]
    members.next_deadline.return_value = 1000
    mover._step = driver.leader.wait = Step(math.inf, over_none)
    move(mover, real, 5)
    members.wake_all.assert_called_once_with(1000)
    assert mover._step.is_over


@pytest.mark.parametrize(
    ("limit", "now", "reason"), [(0.2, 0.3, TOO_LATE), (0.19, 0.1, TOO_LATE), (9, 5, NOTHING_DUE)]
)
def test_the_limit_of_run_until_is_inclusive(instance, limit, now, reason):
    instance.now, instance.timers = 0.1, [0.3, 5]
    stepper = Stepper(instance.look, None, limit, 60)
    assert next(filter(None, iter(stepper.step, None))) == reason
    assert (instance.now, stepper.cause) == (now, "")


@pytest.mark.parametrize(("limit", "reason", "notices"), [(1, TOO_LATE, 0), (99, "for 11 s because", 1)])
def test_run_until_beside_an_idle_process(instance, real, capsys, monkeypatch, limit, reason, notices):
    monkeypatch.setattr(real_sleep, "seconds_left", lambda _: None)
    instance.holds, instance.now, begun = [Hold(WAITING)], 50, real.now
    stepper = Stepper(instance.look, None, limit, 11)
    assert reason in next(filter(None, iter(stepper.step, None)))
    assert [instance.now - 50, real.now - begun] == [pytest.approx(min(limit, 11), abs=0.1)] * 2
    assert "a stand-in" in stepper.cause
    assert capsys.readouterr().err.count("runs in real time") == notices
    instance.holds, instance.timers = [], [instance.now + 50]
    stepper.step()
    stepper.step()
    assert not stepper.cause


@pytest.mark.parametrize(
    ("state", "has_programs", "has_threads", "expected"),
    [
        (RUNNING, True, True, WORKING),
        (BLOCKED, True, True, WAITING),
        (PASSIVE, False, False, WAITING),
        (PASSIVE, True, False, ""),
        (PASSIVE, False, True, ""),
        (UNKNOWN, True, False, ""),
        (UNKNOWN, False, True, WAITING),
    ],
)
def test_threads_outside_our_waits(driver, real, seen, state, has_programs, has_threads, expected):
    def look(seconds):
        real.now += seconds
        return watch.look_at_test(
            driver.leader, has_programs=has_programs, has_threads=has_threads, has_members=False
        )

    watch, seen[0] = ThreadWatch(), state
    assert look(9)
    assert look(0) == (CHANGED if state == UNKNOWN else expected)
    assert look(9) == expected
