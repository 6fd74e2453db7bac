"""The waits, local jumps and requests of the test's follower."""

from __future__ import annotations

import errno
import gc
import math
import os
import select
import socket
import threading
from unittest import mock

import pytest

from pytest_flux import ClockError
from pytest_flux.client import waiting
from pytest_flux.clock.driving import driver as driver_module
from pytest_flux.clock.following import board, effects, late_waits
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.clock.following.monotonic import MonotonicClocks, continued
from pytest_flux.clock.following.wait import Wait, Waker
from pytest_flux.clock.holds import CHANGED, WAITING, Hold
from pytest_flux.clock.inspection import activity
from pytest_flux.clock.inspection.programs import Programs
from pytest_flux.system import process_table, unpatched
from tests.clock.logic.fakes import S, begin, kind_of


@pytest.fixture
def pipe():
    ends = os.pipe()
    yield ends
    for end in ends:
        os.close(end)


def has_rung(driver):
    return driver.all_waiting.acquire(blocking=False)


@pytest.mark.parametrize(
    ("seconds", "length"), [(None, math.inf), (math.inf, math.inf), (0, 0), (-1, 0), (1e-9, 1), (0.1 + 1e-9, S // 10)]
)
def test_deadlines(driver, seconds, length):
    driver.see(5)
    driver.see(4)
    assert driver.after(seconds) == 5 * S + length


def test_the_mover_is_rung_once_all_threads_wait(driver):
    other = driver.add()
    begin(driver, 5, driver.leader)
    assert (has_rung(driver), driver.has_running) == (False, True)
    wait = begin(driver, 3, other)
    assert (has_rung(driver), driver.has_running, driver.next_deadline()) == (True, False, 3 * S)
    driver.wake(wait)
    assert (has_rung(driver), driver.next_deadline()) == (False, 5 * S)
    other.spare_wakers.append(waker := mock.Mock())
    driver.remove(other)
    assert (has_rung(driver), waker.close.called) == (True, True)


def test_due_waits_end_in_the_order_of_their_threads(driver):
    waits = [begin(driver, seconds) for seconds in (2, 1, 3, None)]
    assert not driver.wake_due(most=None)
    driver.set_time(2 * S)
    assert driver.wake_due(most=1)
    assert [wait.is_over for wait in waits] == [True, False, False, False]
    changes = driver.changes
    driver.wake_next(waits[3])
    assert driver.changes > changes
    driver.wake_due(most=None)
    assert [wait.is_over for wait in waits] == [True, True, False, True]


@pytest.mark.parametrize("event", [lambda driver: driver.add(), lambda driver: driver.before_request(None, "x")])
def test_an_event_gives_a_stretched_wait_its_own_length(driver, event):
    driver.set_time(100 * S)
    with driver.stretching():
        begin(driver, 0.5, driver.leader)
        assert driver.next_deadline() == 110 * S
        event(driver)
        assert driver.next_deadline() == 100.5 * S


def test_the_end_of_stretching_is_an_event(driver):
    driver.set_time(100 * S)
    with driver.stretching():
        begin(driver, 0.5, driver.leader)
    assert (driver.is_stretching, driver.next_deadline()) == (False, 100.5 * S)


@pytest.mark.parametrize(("seconds", "now"), [(9, 9), (10, 0), (None, 0)])
def test_a_local_jump_stops_short_of_the_next_event(driver, instance, seconds, now):
    driver.allow_local_jumps(10 * S, driver.requests)
    assert begin(driver, seconds, driver.leader).is_over == bool(now)
    assert (driver.now, instance.looks) == (now * S, [])


def test_a_local_jump_wakes_the_first_thread_that_is_due(driver):
    first = begin(driver, 2, driver.leader)
    driver.allow_local_jumps(10 * S, driver.requests)
    assert (begin(driver, 2).is_over, first.is_over, driver.now) == (False, True, 2 * S)


@pytest.mark.parametrize("obstacle", ["running", "input", "done", "answer", "request", "program", None])
def test_obstacles_to_a_local_jump(driver, pipe, obstacle):
    other, requests = driver.add(), driver.requests
    other.asked = obstacle == "answer"
    if obstacle != "running":
        begin(driver, None, other, descriptors=pipe[:1], is_done=(lambda: True) if obstacle == "done" else None)
    if obstacle == "input":
        os.write(pipe[1], b"x")
    if obstacle == "request":
        driver.note_effect()
    driver.programs.may_exist = obstacle == "program"
    driver.allow_local_jumps(10 * S, requests)
    assert begin(driver, 1, driver.leader).is_over == (obstacle is None)


@pytest.mark.parametrize(
    ("topic", "is_late", "is_effect", "reached"),
    [("kvs.lookup", False, False, 0), ("clock.now", False, False, 1), ("kvs.lookup", True, True, 1), ("x", 0, 1, 1)],
)
def test_the_instance_catches_up_before_a_request_that_needs_it(driver, instance, topic, is_late, is_effect, reached):
    driver.allow_local_jumps(10 * S, driver.requests)
    driver.sleep(driver.leader, 1)
    driver.expect_late_answers(is_late=is_late)
    progress = driver.progress()
    driver.before_request(driver.leader, topic)
    assert (instance.now, driver.due < 0, driver.leader.asked) == (reached, is_effect, 1)
    assert driver.progress() != progress


def test_the_state_of_the_instance_is_known_until_its_next_event(driver):
    assert driver.instance_state() is None
    driver.allow_local_jumps(S, driver.requests)
    assert driver.instance_state() == driver.instance_state() is not None
    with mock.patch.object(driver.link, "is_busy", True):
        assert driver.instance_state() is None
    driver.set_time(S)
    assert driver.instance_state() is None


@pytest.mark.parametrize(
    ("seconds", "attributes", "fails"),
    [(1, {"descriptors": [0]}, True), (None, {}, True), (None, {"descriptors": [0]}, False)],
)
def test_after_a_failure_only_waits_for_input_go_on(driver, seconds, attributes, fails):
    driver.failure = ConnectionError()
    assert begin(driver, seconds, driver.leader, **attributes).is_over == fails
    assert (driver.leader.error is driver.failure) == fails


def test_an_error_is_raised_once_in_the_next_wait(driver, pipe):
    poll = select.poll()
    poll.register(pipe[0], select.POLLIN)
    driver.fail(KeyError())
    with pytest.raises(KeyError):
        driver.sleep(driver.leader, 1)
    driver.fail(IndexError())
    with pytest.raises(IndexError):
        driver.wait_for_input(driver.leader, poll, None, pipe[:1], is_real=False)
    assert (driver.leader.error, driver.leader.wait) == (None, None)


def test_waits_for_input(driver, pipe):
    thread, poll = driver.leader, select.poll()
    poll.register(pipe[0], select.POLLIN)
    driver.allow_local_jumps(10 * S, driver.requests)
    for timeout, is_real, now in ((0, False, 0), (2000, False, 2), (3000, False, 5), (1, True, 5)):
        changes = driver.changes
        assert driver.wait_for_input(thread, poll, timeout, pipe[:1], is_real=is_real) == []
        assert (driver.now, driver.changes > changes) == (now * S, timeout > 0)
    [waker] = thread.spare_wakers
    waker.wake()
    assert poll.poll(0) == []
    os.write(pipe[1], b"x")
    thread.asked, thread.silent_polls = 2, 9
    assert driver.wait_for_input(thread, poll, None, pipe[:1], is_real=False) == [(pipe[0], select.POLLIN)]
    assert (thread.asked, thread.silent_polls) == (1, 0)
    driver.sleep(thread, 1)
    assert thread.asked == 0


def test_a_waker_is_readable_until_it_is_silenced():
    wait, waker = Wait(0), Waker()
    wait.waker, wait.descriptors = waker, [waker.descriptor]
    wait.end()
    assert wait.has_input()
    waker.clear()
    wait.end()
    assert not wait.has_input()
    wait.descriptors = {waker.descriptor: select.POLLOUT}
    assert wait.has_input()
    waker.close()
    with pytest.raises(OSError, match="Bad file"):
        os.fstat(waker.descriptor)


def test_a_look_that_stops_early_counts_as_work(driver, instance):
    instance.barrier, instance.timers = 2, [5]
    assert driver.look(S) == (5 * S, [])
    assert driver.look(3 * S, is_deadline=True) == (5 * S, [Hold(CHANGED)])
    assert (driver.now, instance.looks[-1]["first"], driver.link.is_busy) == (2 * S, True, False)


def test_errors_of_a_look(driver, instance):
    instance.on_look = mock.Mock(side_effect=[OSError(errno.EDEADLK, "a job"), *[ConnectionError()] * 2])
    with pytest.raises(ClockError, match="a job"):
        driver.look(S)
    with pytest.raises(ConnectionError):
        driver.look(S)
    with driver.link.outlive():
        pass
    assert (driver.look(S), driver.now) == ((math.inf, []), S)


def test_the_programs_of_the_test(driver, instance, monkeypatch):
    marks = {1: b"", 2: f"FLUX_URI={instance.uri}\0".encode(), 3: b""}
    monkeypatch.setattr(process_table, "environment_of", marks.get)
    monkeypatch.setattr(process_table, "own_servers", {3})
    driver.children.update(marks)
    assert Programs(instance.uri).pids() == [2]
    driver.programs = programs = Programs("other")
    assert not programs.may_exist
    driver.due = S
    driver.note_program(1)
    assert (driver.list_programs(), driver.due) == ([1], -math.inf)
    driver.children.clear()
    assert (driver.list_programs(), programs.may_exist) == ([], True)
    begin(driver, 1, driver.leader)
    assert (driver.list_programs(), programs.may_exist) == ([], False)


def test_programs_that_wait_for_locks_or_have_left_orphans(driver, instance, monkeypatch):
    passive = {7}
    monkeypatch.setattr(activity, "is_passive", lambda pid, **_: pid in passive)
    monkeypatch.setattr(process_table, "has_exited", lambda _: True)
    instance.holds = [Hold(WAITING, 7)]
    assert [kind_of(driver.look()[1]) for _ in range(2)] == [WAITING, WAITING]
    assert 7 in instance.looks[-1]["passive"]
    passive.clear()
    assert kind_of(driver.look()[1]) == WAITING
    assert 7 not in instance.looks[-1]["passive"]
    instance.holds = []
    for is_reading, state in ((True, WAITING), (False, "")):
        driver.note_reading(7, is_reading=is_reading)
        assert kind_of(driver.look()[1]) == state


@pytest.mark.parametrize(("path", "expected"), [("/run/other/x", True), ("/run/ours/x", False), ("/else/x", False)])
def test_sockets_of_other_instances(driver, monkeypatch, path, expected):
    monkeypatch.setattr(driver_module, "peer_path", lambda _: path)
    monkeypatch.setattr(waiting, "rundirs", {"/run/ours", "/run/other"})
    assert driver.is_foreign([3]) == expected


def test_sharing_time(driver, block):
    driver.expect_late_answers(is_late=True)
    driver.set_time(S)
    fields = block.board.fields
    assert (fields[board.NOW], fields[board.ANSWERS_LATE]) == (S, 1)
    fields[board.AHEAD], fields[board.LESSEE] = 2 * S, 7
    driver.share_with(None)
    assert (driver.now, driver.board, fields[board.LESSEE]) == (2 * S, None, 0)


def test_only_a_repeated_wait_without_writes_is_polling(driver, block, monkeypatch):
    writes = [b"1"]
    monkeypatch.setattr(effects, "_count_writes", lambda: writes[-1])

    def is_local(seconds, write=None):
        writes.append(b"0")
        driver.allow_local_jumps(99 * S, driver.requests)
        writes.append(write or b"0")
        return begin(driver, seconds, driver.leader).is_over

    driver.set_time(S)
    assert [is_local(1), is_local(1), is_local(0.99996), is_local(2), is_local(1, b"9")] == [0, 1, 1, 0, 0]
    assert block.board.fields[board.AHEAD] == 3 * S - 40


def test_the_end_of_the_block(driver, instance, leads, monkeypatch):
    monkeypatch.setattr(late_waits, "_thread", mock.Mock(start_new_thread=(start := mock.Mock())))
    monkeypatch.setattr(late_waits, "_pending", set())
    driver.allow_local_jumps(math.inf, driver.requests)
    driver.sleep(driver.leader, 3600)
    waits = [begin(driver, 7200), begin(driver, None)]
    driver.close()
    assert (instance.now, driver.is_over, driver.due, leads["perf_counter"]) == (3600, True, -math.inf, 0)
    assert leads["monotonic"] > 3000e9
    [(wait, end)] = start.call_args[0][1][0].items()
    assert (wait, end - unpatched.time.monotonic()) == (waits[0], pytest.approx(7200, abs=600))
    # A thread may have chosen a virtual wait just before the end.
    late = begin(driver, 60, driver.leader)
    assert (late.is_over, start.call_count) == (False, 2)
    assert begin(driver, None, is_done=lambda: False).is_over
    late_waits._end_all()
    assert (late.is_over, waits[0].is_over) == (True, False)
    start.side_effect = RuntimeError("can't create new thread at interpreter shutdown")
    assert begin(driver, 60, driver.leader).is_over
    del threading.current_thread().join


def test_waits_that_outlive_the_block_end_when_they_are_due(real, monkeypatch):
    monkeypatch.setattr(late_waits, "time", real)
    ended, due = Wait(0), Wait(0)
    ended.end()
    monkeypatch.setattr(late_waits, "_pending", {ended, due})
    late_waits._end_when_due({ended: math.inf, due: (end := real.now + 0.25)})
    assert (due.is_over, real.now, late_waits._pending) == (True, pytest.approx(end), set())


def test_monotonic_clocks(leads):
    clocks = MonotonicClocks(5 * 10**9, 7 * S)
    assert (clocks.seconds(9 * S), clocks.nanoseconds(10 * S), clocks.seconds(S)) == (7, 8 * 10**9, 8)
    clocks.tick()
    assert clocks.seconds(10 * S) > 8
    clocks.release(10 * S, 10**9, ["monotonic"])
    assert 7e9 < leads["monotonic"] < 7e9 + 2000
    assert continued.monotonic() - unpatched.time.monotonic() <= 7.01
    assert unpatched.time.monotonic() - continued.monotonic() <= -7
    continued.date_offset = -continued.monotonic_ns()
    assert 0 <= continued.time() < 600


def test_the_collector_is_paused_until_its_last_user_has_left():
    threshold = gc.get_threshold()
    with paused_collector:
        with paused_collector:
            pass
        assert gc.get_threshold()[0] == 0
    assert gc.get_threshold() == threshold


def test_a_forked_process_closes_the_socket_of_the_test(driver, block):
    driver.forget()
    with socket.socket(socket.AF_UNIX) as client, pytest.raises(ConnectionRefusedError):
        client.connect(block._path)


def test_a_wait_that_ends_early_counts_as_a_change_before_it_disappears(driver, monkeypatch):
    wait = begin(driver, 1)
    before, seen = driver.progress(), []
    monkeypatch.setattr(
        driver, "note_change", lambda: seen.append((driver.open_waits(), driver.progress() != before))
    )
    driver._end_wait(driver.leader, wait, None)
    assert seen == [([], True)]


def test_a_single_thread_sleeps_without_a_wait_until_something_else_is_due(driver, monkeypatch):
    monkeypatch.setattr(driver, "wait", wait := mock.Mock())
    driver.due = 3 * S
    for _ in range(3):
        driver.sleep(driver.leader, 1)
    assert (driver.now, wait.call_count) == (2 * S, 1)
    driver.add()
    driver.sleep(driver.leader, 0.5)
    assert (driver.now, wait.call_count) == (2 * S, 2)
