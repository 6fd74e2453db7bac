"""How processes, threads and programs join the clock and leave it, with fakes for what would change this process."""

from __future__ import annotations

import datetime
import math
import os
import pickle
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.client import waiting
from pytest_flux.clock.driving import patches
from pytest_flux.clock.driving.mover import Mover
from pytest_flux.clock.following import threads
from pytest_flux.clock.following.current import active_follower, followers, here
from pytest_flux.clock.following.member import Member
from pytest_flux.clock.following.wait import FollowedThread
from pytest_flux.clock.holds import WAITING
from pytest_flux.clock.inspection.thread_states import BLOCKED, PASSIVE
from pytest_flux.clock.patching import (
    date_patches,
    debuggers,
    file_patches,
    io_patches,
    joining,
    thread_patches,
    time_patches,
    trio_patches,
)
from pytest_flux.environment import following
from tests.clock.logic.fakes import S, begin


@pytest.fixture(autouse=True)
def _nobody_follows(monkeypatch):
    monkeypatch.setattr(here, "followed", None)
    monkeypatch.setattr(joining, "_inherited", [])
    monkeypatch.setattr(joining, "_applied", [])
    with mock.patch.dict(os.environ):
        yield
    followers.clear()


@pytest.fixture
def followed(driver):
    followers.append(driver)
    here.followed = driver, driver.leader
    return driver


def test_a_process_joins_once(monkeypatch):
    first, second = mock.Mock(Member, is_over=False, leader=1), mock.Mock(Member, is_over=False, leader=2)
    fakes = {name: mock.MagicMock() for name in ("replace_clocks", "Replacements", "sys")}
    monkeypatch.setattr(date_patches, "replace_dates", replace_dates := mock.Mock())
    monkeypatch.setattr(following, "report_off_clock", report := mock.Mock())
    with mock.patch.multiple(joining, Member=mock.Mock(side_effect=[OSError, first, second]), **fakes):
        joining.join("ended")
        assert (report.call_args, joining.has_joined()) == (mock.call("ended"), False)
        for directory in ("one", "ignored"):
            joining.join(directory)
        assert (here.followed, os.environ[following.VARIABLE]) == ((first, 1), "one")
        with mock.patch.object(joining, "Member", Member):
            joining._gevent_places(None)
        first.is_over = first.leave.called
        pickle.loads(pickle.dumps(joining._Invitation("two")))
    assert (followers, joining._inherited, joining.has_joined()) == ([second], [first], True)
    once = fakes["replace_clocks"], fakes["Replacements"]().apply, fakes["sys"].addaudithook, replace_dates
    assert [each.call_count for each in (*once, fakes["sys"].meta_path.insert)] == [1] * 5


@pytest.mark.parametrize(
    ("has_board", "caller", "outcome"),
    [(True, "fork", "joins"), (True, "_execute_child", "alarms"), (False, "_execute_child", "real")],
)
def test_a_forked_process(has_board, caller, outcome):
    followers.append(parent := mock.Mock(is_over=False, board=mock.Mock() if has_board else None))
    fakes = {name: mock.Mock() for name in ("_become_member", "use_alarms_of_instance", "paused_collector")}
    with mock.patch.multiple(joining, **fakes):
        joining._before_fork()
        assert (waiting.real_time.depth, parent.note_program.called) == (1, True)
        exec(f"def {caller}(): begin()\n{caller}()", {"begin": joining._begin_child})
    assert (waiting.real_time.depth, followers, joining._inherited) == (0, [], [parent])
    assert parent.forget.call_count == fakes["paused_collector"].reset.call_count == 1
    found = {"joins": fakes["_become_member"], "alarms": fakes["use_alarms_of_instance"]}
    assert [name for name, each in {**found, "real": parent.monotonic.release}.items() if each.called] == [outcome]


def test_children_of_multiprocessing_are_invited(followed, block):
    [(_, _, prepare)] = joining._spawn_places(SimpleNamespace(get_preparation_data=lambda _: {}))
    assert prepare("")["pytest_flux"].__reduce__() == (joining.join, (block.board.directory,))
    server = mock.Mock(**{"_forkserver._forkserver_pid": 7})
    server.ensure_running.side_effect = lambda: server.announced(followed.programs.may_exist)
    followed.programs._ignored.add(7)
    [(_, _, connect)] = io_patches._forkserver_places(server)
    connect([])
    assert (server.announced.call_args, followed.programs._ignored) == (mock.call(True), set())
    followed.share_with(None)
    assert prepare("") == {}


@pytest.mark.parametrize(
    ("argv", "directory", "function"),
    [
        ("-u tool.py", "/", "join"),
        ("-c", "/", "join"),
        ("", "/", "join"),
        ("-c import pytest_flux; pytest_flux.start()", "/", "join"),
        ("-c from pytest_flux.embedded.commands.flux import main", "/", None),
        ("-m tool", "/", "join"),
        ("-m pytest_flux.launcher", "/", None),
        ("-u /bin/flux", "/", None),
        (f"{pytest_flux.__path__[0]}/job-worker", "/", None),
        (f"{pytest_flux.__path__[0]}/py-runner", "/", "join"),
        ("tool.py", "/no/such/directory", "report_off_clock"),
        ("tool.py", "", None),
    ],
    ids=lambda value: os.path.basename(str(value)),
)
def test_which_programs_join(monkeypatch, tmp_path, argv, directory, function):
    script, calls = Path(joining.__file__).parents[1] / "startup" / "sitecustomize.py", mock.Mock()
    (tmp_path / "sitecustomize.py").write_text("is_user_module = True")
    monkeypatch.setattr(sys, "path", [str(script.parent), str(tmp_path)])
    monkeypatch.setattr(sys, "orig_argv", ["python", *filter(None, argv.split(" ", argv.startswith("-")))])
    monkeypatch.setattr(joining, "join", calls.join)
    monkeypatch.setattr(following, "report_off_clock", calls.report_off_clock)
    os.environ.update({following.VARIABLE: directory, "FLUX_JOB_ID": "f2"})
    monkeypatch.setitem(sys.modules, "as_sitecustomize", mock.Mock())
    before = sys.modules.pop("sitecustomize", None)
    try:
        exec(script.read_text(), {"__name__": "as_sitecustomize", "__file__": str(script)})
        assert sys.modules.pop("sitecustomize").is_user_module
    finally:
        sys.modules.update({"sitecustomize": before} if before else {})
    assert ([call[0] for call in calls.method_calls], sys.path) == ([function] * bool(function), [str(tmp_path)])


def test_programs_are_invited_whatever_their_environment(followed, block):
    execute = io_patches._replace_execute(lambda _, *arguments: arguments)
    for environ in ({}, None):
        arguments = execute(None, ["tool"], None, 2, 3, 4, 5, environ, 7)
        assert (arguments[6][following.VARIABLE], arguments[7:]) == (block.board.directory, (7,))
    assert (followed.programs.may_exist, execute(None, *range(6))) == (True, tuple(range(6)))
    with pytest.warns(UserWarning, match="guard"):
        assert execute(None, ["timeout", "9", "python"], None, *arguments[2:])[2:] == arguments[2:]
    assert execute(None, ["timeout", "9", "python"], "own", *arguments[2:])[1] == "own"


def test_the_test_is_known_to_read_the_output_of_a_program(followed):
    followed.programs._ignored.add(7)
    communicate = io_patches._replace_communicate(lambda _: set(followed.programs.read))
    assert (communicate(mock.Mock(pid=7)), followed.programs.read, followed.programs._ignored) == ({7}, set(), set())
    here.followed = None
    assert communicate(mock.Mock(pid=7)) == set()


def test_a_fake_popen_is_left_alone():
    assert object not in [owner for owner, _, _ in io_patches._subprocess_places(mock.Mock(Popen=object))]
    assert len(list(io_patches._subprocess_places(subprocess))) >= 3


def test_a_block_restores_everything(instance, monkeypatch, tmp_path):
    calls = mock.MagicMock()
    for name in ("Mover", "Members", "connect"):
        monkeypatch.setattr(patches, name, getattr(calls, name))
    monkeypatch.setattr(joining, "leave_clock", calls.leave_clock)
    monkeypatch.setattr(patches, "_late", {instance.uri})
    calls.Members.return_value.board = SimpleNamespace(fields=[0] * 15, directory=str(tmp_path))
    originals = time.sleep, threading.Thread.start, os.stat
    with patches.follow(instance, 5 * S, 9):
        driver = active_follower()
        assert (driver.is_answered_late, patches._instance_state("other")) == (True, None)
        with pytest.raises(RuntimeError, match="already follows"):
            patches.follow(instance, 0, 9).__enter__()
        with patches.invite_processes(driver, str(tmp_path), 9):
            assert not set(map(id, originals)) & set(map(id, (time.sleep, threading.Thread.start, os.stat)))
            assert (os.environ[following.VARIABLE], driver.board.fields[0]) == (str(tmp_path), 5 * S)
        assert (following.VARIABLE in os.environ, driver.board) == (False, None)
    assert list(map(id, originals)) == list(map(id, (time.sleep, threading.Thread.start, os.stat)))
    assert (followers, patches.movers, here.followed, driver.is_over) == ([], [], None, True)
    assert [call[0] for call in calls.Mover.return_value.method_calls] == ["start", "stop"] * 3
    topics = [call[0][0] for call in calls.connect().__enter__().rpc.call_args_list]
    assert topics == ["clock.dismiss", "clock.off-clock"]
    calls.Members().close.assert_called_once_with()
    calls.leave_clock.assert_called_once_with()


def test_gevent_is_rejected(instance, monkeypatch):
    monkeypatch.setitem(sys.modules, "gevent.monkey", mock.Mock())
    with pytest.raises(RuntimeError, match="gevent"), patches.follow(instance, 0, 9):
        pass


def test_a_mock_of_a_clock_is_not_wrapped(monkeypatch):
    monkeypatch.setattr(time_patches, "_replacements", {})
    monkeypatch.setattr(time_patches, "rebind", lambda _: None)
    monkeypatch.setattr(waiting, "clocks", waiting.clocks)
    with mock.patch("time.sleep"):
        time_patches.replace_clocks()
    before = dict(time_patches._replacements)
    time_patches.replace_clocks()
    assert ("sleep" in before, time_patches._replacements["monotonic"] is before["monotonic"]) == (False, True)


def test_the_mover_logs_its_start_its_jumps_and_its_stop(driver, instance):
    driver.file_times, instance.is_busy = mock.Mock(), True
    mover = Mover(driver, 9)
    with mock.patch.object(mover, "_move", return_value=1):
        mover.start()
        mover.stop()
    assert not mover._running.locked()
    for seconds in (0.5, 1):
        driver.end_local_jumps()
        begin(driver, seconds, driver.leader)
        mover._move()
    logged = [(call[0][1], call[1]["is_exact"]) for call in driver.file_times.end_moment.call_args_list]
    assert logged == [(0, True), (0, True), (0, False), (500_000_000, True)]
    driver.file_times.restamp.assert_called_with(1_500_000_000)


def test_the_methods_of_datetime_and_time_machine(followed, monkeypatch):
    class Date(datetime.datetime):
        now = utcnow = today = None

    monkeypatch.setattr(date_patches, "_methods", [])
    monkeypatch.setattr(date_patches, "rebind", rebind := mock.Mock())
    followed.see(400 * 86400)
    for _ in range(2):
        list(date_patches._datetime_places(SimpleNamespace(datetime=Date, date=Date)))
    assert (Date.now().year, Date.today().year, len(date_patches._methods), rebind.call_count) == (1971, 1971, 3, 1)
    for name, is_restored in (("other", False), ("_time_machine", True)):
        date_patches.TimeMachineGuard().find_spec(name)
        assert (Date.now is None) == is_restored
    module = mock.Mock()
    (_, _, patch), (_, _, unpatch) = date_patches._time_machine_places(module)
    for call, is_restored in ((int, False), (patch, True), (unpatch, False)):
        call()
        assert (Date.now is None) == is_restored
    assert (module.patch.call_count, module.unpatch.call_count, rebind.call_count) == (1, 1, 5)


def test_the_times_of_files(followed, block, tmp_path):
    ours = SimpleNamespace(**{name: new for _, name, new in file_patches._os_places(os)})
    (path := tmp_path / "file").touch()
    followed.file_times.end_moment(1, 0, is_exact=False)
    followed.file_times = type(followed.file_times)(block.board.directory)
    followed.see(1e7)
    for times in ({"times": (5.25, 7.5)}, {"ns": (5_250_000_000, 7_500_000_000)}):
        ours.utime(path, **times)
        with ours.scandir(tmp_path) as entries:
            [entry] = entries
        assert (entry.stat().st_mtime, ours.stat(path)[7], os.fspath(entry)) == (7.5, 5, str(path))
    assert (isinstance(entry, os.DirEntry), os.stat(path).st_mtime != 7.5) == (True, True)
    for module in ("glob", "pluggy"):
        with eval("scan(path)", {"__name__": module, "scan": ours.scandir, "path": tmp_path}) as entries:
            assert type(next(entries)) is os.DirEntry
    with waiting.real_time:
        assert ours.stat(path) == os.stat(path)
    for moment, is_listed in ((1e7, False), (1e7 + 1, True)):
        ours.utime(path, (moment, moment))
        assert os.path.exists(following.future_stamps(block.board.directory)) == is_listed
    with pytest.raises(TypeError, match="'times' must be"):
        ours.utime(path, 5)


START, JOIN = threading.Thread.start, threading.Thread.join


def test_threads_are_followed_unless_a_tool_starts_them(followed):
    start, join = thread_patches._replace_start(START), thread_patches._replace_join(JOIN)
    for module, count in (("pytest_timeout", 1), ("tool", 2)):
        seen = []
        thread = threading.Thread(target=lambda seen=seen: seen.append((len(followed.threads), here.followed)))
        exec("start(thread)", {"__name__": module, "start": start, "thread": thread})
        join(thread)
        assert (seen[0][0], seen[0][1] is not None, thread.is_alive()) == (count, count == 2, False)
    assert (followed.threads, seen[0][1][1].ident) == ([followed.leader], thread.ident)
    with pytest.raises(RuntimeError, match="once"):
        start(thread)
    with pytest.raises(OSError, match=r"^$"):
        thread_patches._replace_start(mock.Mock(side_effect=OSError))(threading.Thread())
    assert followed.threads == [followed.leader]


@pytest.mark.parametrize("is_executor", [False, True])
def test_a_notified_thread_wakes_now_or_after_the_executor(followed, is_executor):
    waiter = thread_patches._Waiter(followed, followed.leader)
    waiter.acquire()
    wait, followed.leader.is_executor = begin(followed, None), is_executor
    waiter._wait, events = wait, followed._stretcher._events
    waiter.release()
    assert (wait.is_over, wait.deadline) == ((False, 0) if is_executor else (True, math.inf))
    assert followed._stretcher._events > events


def test_what_threads_are_doing(driver, monkeypatch):
    def interaction(name):
        code = "def interaction(): return check()\nresult = interaction()"
        exec(code, namespace := {"__name__": name, "check": lambda: debuggers._has_prompt(sys._getframe())})
        return namespace["result"]

    assert (interaction("pdb"), interaction("tool")) == (True, False)
    asking = FollowedThread()
    asking.attach()
    assert (FollowedThread().is_in_our_code, asking.is_in_our_code) == (True, False)
    asking.is_asking = True
    assert asking.is_in_our_code
    assert f"thread {threading.current_thread().name!r} is waiting" in str(threads.hold_of(driver.leader, WAITING, 0))
    others = [SimpleNamespace(ident=1, native_id=1, _target=target) for target in (begin, threads.hold_of)]
    monkeypatch.setattr(threads, "threading", SimpleNamespace(enumerate=lambda: others))
    for found, expected in ((None, True), ((BLOCKED, 0), True), ((PASSIVE, 0), False)):
        monkeypatch.setattr("pytest_flux.clock.inspection.thread_states.read_thread", lambda *_, found=found: found)
        assert threads.has_unfollowed_thread([]) == expected
    monkeypatch.setattr("pytest_flux.clock.inspection.thread_states.read_thread", lambda *_: None)
    assert not threads.has_unfollowed_thread([SimpleNamespace(ident=1)])
    del others[0]
    assert not threads.has_unfollowed_thread([])


def test_trio_keeps_its_workers_for_threads_that_do_not_follow():
    module = mock.Mock()
    [(_, _, start)] = trio_patches._thread_cache_places(module)
    start("cache", "work", "deliver")
    module.ThreadCache.start_thread_soon.assert_called_once_with("cache", "work", "deliver", None)
