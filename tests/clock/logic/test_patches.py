"""The replacements of waits, clocks and effects. Time moves by local jumps, so nothing else has to run."""

from __future__ import annotations

import _signal
import datetime
import importlib
import math
import multiprocessing
import os
import select
import selectors
import signal
import socket
import subprocess
import sys
import threading
import time
from types import ModuleType
from unittest import mock

import pytest

from pytest_flux.client import waiting
from pytest_flux.clock.following.current import Builtin, before_effect, current, followers, here
from pytest_flux.clock.following.member import Member
from pytest_flux.clock.following.monotonic import continued
from pytest_flux.clock.following.packages import is_real
from pytest_flux.clock.following.removal_guard import absolute_path
from pytest_flux.clock.patching import date_patches, io_patches, joining, signal_patches
from pytest_flux.clock.patching.file_patches import note_file_change
from pytest_flux.clock.patching.replacements import Replacements
from pytest_flux.clock.patching.time_patches import replace_clocks, restore_clocks
from pytest_flux.environment import following
from tests.clock.logic.fakes import S


@pytest.fixture
def followed(driver, monkeypatch):
    """A driver that never stops jumping locally. A wait that would block fails instead."""

    def move():
        driver.leader.asked = 0
        driver._jump_locally()
        assert driver.leader.wait.is_over or driver.leader.wait.has_input()

    driver.due = math.inf
    monkeypatch.setattr(driver, "end_local_jumps", mock.Mock())
    monkeypatch.setattr(driver, "wake_mover", move)
    monkeypatch.setattr(here, "followed", (driver, driver.leader))
    replacements = Replacements(*joining.WAIT_PLACES, *joining.SHARING_PLACES)
    followers.append(driver)
    replace_clocks()
    replacements.apply()
    restore_dates = date_patches.complete_time_machine()
    yield driver
    restore_dates()
    followers.clear()
    replacements.undo()
    restore_clocks()


@pytest.fixture
def pair():
    one, other = socket.socketpair()
    with one, other:
        yield one, other


def test_waits_for_descriptors(followed, pair):
    one, other = pair

    def by_poll(seconds):
        poll = select.poll()
        poll.register(other)
        poll.unregister(other)
        poll.register(one, select.POLLOUT)
        poll.modify(one.fileno(), select.POLLIN)
        return poll.poll(-1 if seconds is None else seconds * 1000)

    def by_selector(kind):
        def wait(seconds):
            with kind() as selector:
                selector.register(one, selectors.EVENT_READ)
                return selector.select(seconds)

        return wait

    def by_epoll(seconds):
        with select.epoll() as epoll:
            epoll.register(one, select.EPOLLIN)
            found = epoll.poll(-1 if seconds is None else seconds)
        assert epoll.closed
        return found

    waits = [by_poll, lambda seconds: select.select([one], [], [], seconds)[0], by_selector(selectors.PollSelector)]
    for wait in [*waits, by_selector(selectors.DefaultSelector), *([by_epoll] if hasattr(select, "epoll") else [])]:
        before, changes = followed.now, followed.changes
        assert (wait(0), followed.changes) == ([], changes)
        assert (wait(2), followed.now - before) == ([], 2 * S)
        other.send(b"x")
        assert (len(wait(2)), len(wait(None)), followed.now - before) == (1, 1, 2 * S)
        one.recv(1)
    with selectors.PollSelector() as selector:
        selector.register(one, selectors.EVENT_WRITE)
        assert (len(selector.select(2)), followed.now - before) == (1, 2 * S)
    with pytest.raises(ValueError, match="non-negative"):
        select.select([], [], [], -1)


def test_locks_of_threading_and_multiprocessing(followed):
    lock = multiprocessing.get_context("fork").Lock()
    assert lock.acquire(timeout=1)
    assert (lock.acquire(False, 1), lock.acquire(timeout=0), followed.now) == (False, False, 0)
    assert (lock.acquire(timeout=2), followed.now) == (False, 2 * S)
    lock.release()
    assert followed.requests
    assert (threading.Event().wait(3), followed.now) == (False, 5 * S)
    waiting.sleep(1)
    assert followed.now == 6 * S
    waiter = threading._allocate_lock()
    with pytest.raises(RuntimeError, match="unlocked"):
        waiter.release()
    assert (waiter.acquire(), waiter.acquire(False), waiter.release(), waiter.acquire(False)) == (1, 0, None, 1)


def test_zmq(followed):
    zmq = pytest.importorskip("zmq")
    with zmq.Context() as context, context.socket(zmq.PULL) as pull, context.socket(zmq.PUSH) as push:
        pull.rcvtimeo = push.sndtimeo = 2000
        for call, now in ((lambda: pull.recv(zmq.NOBLOCK), 0), (pull.recv, 2), (lambda: push.send(b"x"), 4)):
            with pytest.raises(zmq.Again):
                call()
            assert followed.now == now * S
        assert (pull.poll(0), pull.poll(1000), followed.now, bool(followed.requests)) == (0, 0, 5 * S, True)


def test_effects_end_local_jumps(followed, instance, pair, tmp_path):
    effects = [lambda: os.kill(os.getpid(), 0), lambda: pair[0].send(b"x"), lambda: os.mkdir(tmp_path / "new")]
    for effect in [*effects, lambda: os.utime(tmp_path), lambda: os.system(":"), before_effect]:
        time.sleep(1)
        effect()
        assert (instance.now * S, followed.leader.asked) == (followed.now, 0)
    assert followed.programs.may_exist
    for event, flags, count in (("open", os.O_RDONLY, 0), ("open", os.O_CREAT, 1), ("os.remove", 0, 1), ("x", 0, 0)):
        followed.end_local_jumps.reset_mock()
        note_file_change(event, ("path", "mode", flags))
        assert followed.end_local_jumps.call_count == count


@pytest.mark.parametrize("has_descriptor", [True, False])
def test_the_timeout_of_a_program(followed, monkeypatch, has_descriptor):
    if not has_descriptor:
        monkeypatch.setattr(io_patches, "_wait_for_exit", lambda *_: False)
    monkeypatch.setattr(followed.programs, "add", add := mock.Mock())
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        try:
            for wait, seconds, now in ((child.wait, 0, 0), (child.wait, 2, 2)):
                with pytest.raises(subprocess.TimeoutExpired):
                    wait(seconds)
                assert followed.now == now * S
            assert add.call_args_list[-1] == mock.call(child.pid)
        finally:
            here.followed = None


def test_clocks(followed, leads):
    def read():
        clocks = time.monotonic(), time.clock_gettime(time.CLOCK_MONOTONIC)
        return [*clocks, time.monotonic_ns() / 1e9, time.clock_gettime_ns(time.CLOCK_MONOTONIC) / 1e9]

    before = read()
    time.sleep(0)
    assert followed.changes == 0
    time.sleep(3600)
    assert read() == pytest.approx([each + 3600 for each in before], abs=1e-3)
    assert (followed.monotonic.remembered, time.clock_gettime(time.CLOCK_REALTIME) > 1.5e9) == ({"monotonic"}, True)
    assert len({time.monotonic() for _ in range(300)}) == 2
    for name in ("time.monotonic()", "time.clock_gettime(time.CLOCK_MONOTONIC)"):
        assert eval(name, {"__name__": "pluggy", "time": time}) != pytest.approx(before[0] + 3600, abs=600)
    with waiting.real_time:
        assert current() is None
        leads["perf_counter"] = 10**15
        ahead = time.perf_counter() - time.perf_counter.__wrapped__(), time.perf_counter_ns() / 1e9 - time.monotonic()
        assert ahead == pytest.approx((1e6, 1e6), abs=600)
        leads["perf_counter"] = 0


def test_dates(followed):
    followed.set_time(400 * 86400 * S + S // 2)
    clocks = type("Clocks", (), date_patches._functions)
    day = time.localtime(400 * 86400)
    assert clocks.time() == clocks.clock_gettime(time.CLOCK_REALTIME) == 400 * 86400 + 0.5
    assert clocks.time_ns() == clocks.clock_gettime_ns(time.CLOCK_REALTIME) == followed.now * 1000
    assert clocks.clock_gettime(time.CLOCK_MONOTONIC) == time.monotonic()
    assert clocks.clock_gettime(time.CLOCK_PROCESS_CPUTIME_ID) < 86400
    assert (clocks.localtime(), clocks.gmtime(None).tm_year, clocks.gmtime(0).tm_year) == (day, 1971, 1970)
    assert clocks.ctime() == clocks.asctime() == time.asctime(day)
    assert (clocks.strftime("%Y"), clocks.strftime("%Y", time.gmtime(0))) == ("1971", "1970")
    assert eval("clocks.time()", {"__name__": "pluggy", "clocks": clocks}) > 1.5e9
    followers.clear()
    assert datetime.datetime.fromtimestamp(clocks.time(), datetime.UTC).year > 2020


def test_a_task_that_has_outlived_the_block_sees_the_ages_of_files(followed, block, tmp_path):
    followed.file_times.end_moment(1, 0, is_exact=False)
    tmp_path.joinpath("file").touch()
    followed._is_over, continued.date_offset = True, 10**15 - continued.monotonic_ns()
    assert os.stat(tmp_path / "file").st_mtime > 1e6 - 600
    assert os.stat(tmp_path / "file").st_mtime < 1e7
    continued.date_offset = None
    assert os.stat(tmp_path / "file").st_mtime > 1.5e9


def test_the_paths_of_stamps(tmp_path):
    descriptor = os.open(tmp_path, os.O_RDONLY)
    base = str(tmp_path.resolve()) if os.path.isdir("/proc/self/fd") else ""
    assert [absolute_path(descriptor, None), absolute_path(b"x", descriptor)] == [base, base and f"{base}/x"]
    os.close(descriptor)
    assert absolute_path("x", None) == os.path.abspath("x")


def test_alarms(followed, monkeypatch):
    monkeypatch.setattr(signal_patches, "alarms", alarms := [])
    monkeypatch.setattr(signal_patches._Alarm, "start", start := mock.Mock())
    monkeypatch.setattr(following, "set_alarm", hand_over := mock.Mock())
    system = mock.Mock()
    ours = mock.Mock(**{name: new for _, name, new in signal_patches._alarm_places(system)})
    assert not signal_patches.hand_over_alarm("directory")
    ours.setitimer(signal.ITIMER_REAL, 60, 5)
    system.alarm.assert_called_once_with(0)
    time.sleep(0.5)
    first = alarms[0]
    assert (ours.getitimer(signal.ITIMER_REAL), ours.alarm(10), first.setting) == ((59.5, 5), 60, (0, 0))
    assert (signal_patches.hand_over_alarm("directory"), start.call_count) == (True, 2)
    hand_over.assert_called_once_with("directory", 10)
    alarms[0].run()
    assert (followed.link.reached, system.pthread_kill.call_count) == (10.5 * S, 1)
    for arguments in ((signal.ITIMER_PROF, 1, 0), (0, -1, 0), (0, 1, -1), (0, 0, 0)):
        ours.setitimer(*arguments)
        system.setitimer.assert_called_with(*arguments)
    assert (alarms, ours.getitimer(signal.ITIMER_REAL)) == ([], system.getitimer.return_value)


@pytest.mark.parametrize(("number", "is_fatal"), [(signal.SIGHUP, True), (signal.SIGUSR2, False)])
def test_a_member_learns_of_the_signals_that_end_jobs(monkeypatch, number, is_fatal):
    member, handler = mock.Mock(Member), mock.Mock()
    monkeypatch.setattr(signal_patches, "active_follower", lambda: member)
    (_, _, install), (_, _, find) = signal_patches._handler_places(_signal)
    before = install(number, handler)
    try:
        _signal.getsignal(number)(number, None)
        assert (find(number), handler.called, member.note_signal.called) == (handler, True, is_fatal)
    finally:
        assert install(number, before) is handler


@pytest.mark.parametrize(("path", "has_left"), [(sys.executable, True), ("/no/such/program", False)])
def test_a_failed_exec_stays_on_the_clock(monkeypatch, path, has_left):
    member = mock.Mock(Member, board=mock.Mock(directory="directory"))
    calls = {"_become_member": mock.Mock(), "hand_over_alarm": mock.Mock(), "following": mock.Mock()}
    with mock.patch.multiple(joining, active_follower=lambda: member, **calls), pytest.raises(PermissionError):
        joining._leaving(mock.Mock(side_effect=PermissionError))(path, [])
    observed = member.leave, calls["_become_member"], calls["following"].set_alarm
    assert [each.called for each in observed] == [has_left] * 3


def test_modules_are_patched_when_they_are_imported(tmp_path, monkeypatch):
    (tmp_path / "imported_late.py").write_text("class Base: value = 1\nclass Derived(Base): pass\nvalue = 1")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "a_fake", ModuleType("a_fake"))
    places = {"imported_late": lambda module: [(module, "value", 2), (module.Derived, "value", 2)]}
    replacements = Replacements(places, {"a_fake": lambda module: [module.missing]})
    replacements.apply()
    try:
        module = importlib.import_module("imported_late")
        assert (module.value, module.Derived.value, type(module.__loader__).__name__) == (2, 2, "SourceFileLoader")
    finally:
        replacements.undo()
        sys.modules.pop("imported_late", None)
    assert (module.value, module.Derived.value, replacements in sys.meta_path) == (1, 1, False)
    assert replacements.find_spec("imported_late") is None


def test_whose_clocks_stay_real():
    modules = ("pluggy._hooks", "pytest_flux.client", "pytest_flux.embedded.bindings.reactor", "tool")
    assert list(map(is_real, modules)) == [True, True, False, False]
    replacement = Builtin(os.stat, len)
    assert (replacement in os.supports_fd, replacement in {replacement, abs}, replacement == len) == (
        True,
        True,
        False,
    )


@pytest.mark.parametrize(
    ("argv", "expected"),
    [("timeout 60 /bin/python3", True), ("timeout 61 python", False), ("timeout 0 python", False)]
    + [(command, False) for command in ("timeout 9s python", "timeout 9 tool", "timeout 9", "nice 9 python")],
)
def test_guards_against_hangs(argv, expected):
    assert (io_patches._is_guard(argv.split()), io_patches._is_guard(argv)) == (expected, False)


def test_a_zmq_message_is_delivered_before_time_may_move(followed, monkeypatch):
    zmq = pytest.importorskip("zmq")
    looks = mock.Mock(side_effect=[True, False, True, False, False])
    with zmq.Context() as context, context.socket(zmq.PUB) as socket:
        monkeypatch.setattr("pytest_flux.clock.patching.zmq_patches.is_runnable", looks)
        monkeypatch.setattr("pytest_flux.clock.thresholds.ZMQ_DELIVERY", 60)
        socket.send(b"news")
    assert looks.call_count == 5
