"""A member and the test's view of it, both in this process."""

from __future__ import annotations

import math
import os
import socket
from unittest import mock

import pytest

from pytest_flux import ClockError
from pytest_flux.clock.driving.members import Members
from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following import member as member_module
from pytest_flux.clock.following import threads
from pytest_flux.clock.following.member import CHECK, WAKE_ALL, WAKE_FIRST, Member
from pytest_flux.clock.following.monotonic import continued
from pytest_flux.clock.holds import CHANGED, WAITING, WORKING
from pytest_flux.clock.inspection import activity, real_sleep
from pytest_flux.clock.inspection.thread_states import BLOCKED, NETWORK, PASSIVE, RUNNING, SOCKET, UNKNOWN
from pytest_flux.environment import following
from pytest_flux.system import process_table
from tests.clock.logic.fakes import NO_PID, S, begin, kind_of

PID = os.getpid()


@pytest.fixture
def helpers(monkeypatch):
    """The functions that a member would run in threads of its own."""
    helpers = []
    monkeypatch.setattr(member_module, "start_new_thread", lambda function, _: helpers.append(function))
    return helpers


@pytest.fixture
def member(block, helpers):
    member = Member(block.board.directory)
    yield member
    # A real member keeps these for life.
    member.board.close()
    member._table._memory.close()


@pytest.fixture
def join(block):
    """Declare a deadline for an imaginary process, and return the socket of its agent."""
    agents = []

    def join(pid, deadline, running=(), *, waits=0, is_polled=False, is_busy=False):
        with mock.patch.object(shared, "os", mock.Mock(wraps=os, O_RDWR=os.O_RDWR, O_CREAT=os.O_CREAT)) as fake:
            fake.getpid = lambda: pid
            table = shared.Table(block.board.directory)
        table.declare(deadline, waits, list(running), is_polled=is_polled, is_busy=is_busy)
        agents.append(agent := socket.socket(socket.AF_UNIX))
        agent.connect(following.driver_socket(block.board.directory))
        agent.sendall(b"%d" % pid)
        agent.setblocking(False)
        block.read([int(name) for name in os.listdir(block.board.directory) if name.isdigit()])
        return agent

    with mock.patch.object(process_table, "is_suspended", lambda pid: pid == 9):
        yield join
    for agent in agents:
        agent.close()


def received(agent):
    try:
        return agent.recv(99)
    except BlockingIOError:
        return None


def declared(member):
    found = shared.read_declaration(member.board.directory, PID)
    return found and (found.deadline, found.waits, list(found.running), found.is_polled, found.is_busy)


def test_a_member_declares_its_waits(member, helpers):
    assert declared(member) == (math.inf, 0, [member.leader.native_id], False, False)
    begin(member, None, member.leader)
    assert (declared(member), helpers) == ((math.inf, 1, [], False, False), [])
    starting = member.add()
    assert declared(member)[2:] == ([0], False, True)
    begin(member, 5, starting, is_done=lambda: False)
    begin(member, 3)
    assert (declared(member), len(helpers)) == ((3 * S, 3, [], True, False), 1)


def test_a_wait_that_is_to_end_next_needs_the_agent(member, helpers):
    member.board.fields[shared.NOW] = S
    member.wake_next(begin(member, None, member.leader))
    assert (declared(member)[0], len(helpers)) == (S, 1)


@pytest.mark.parametrize(
    ("message", "is_done", "expected"),
    [
        (CHECK, False, "..."),
        (CHECK, True, "..x"),
        (WAKE_FIRST, False, "x.."),
        (WAKE_FIRST, True, "..x"),
        (WAKE_ALL, False, "xx."),
    ],
)
def test_the_agent_ends_the_waits_that_a_message_selects(member, message, is_done, expected):
    waits = [begin(member, 1), begin(member, 1), begin(member, None, is_done=lambda: is_done)]
    fields, member.leader.asked = member.board.fields, 1
    fields[shared.NOW], fields[shared.LESSEE] = S, PID
    member._obey(message)
    assert "".join(".x"[wait.is_over] for wait in waits) == expected
    assert (fields[shared.LESSEE], member.leader.asked) == (0 if is_done else PID, message != WAKE_FIRST)


@pytest.mark.parametrize(
    ("holder", "is_idle", "now"),
    [(PID, True, 1), (PID, False, 0), (1, True, 0)],
    ids=["holder", "withdrawn", "other"],
)
def test_only_the_holder_jumps_locally(member, monkeypatch, holder, is_idle, now):
    monkeypatch.setattr("pytest_flux.clock.following.member.state_of", lambda *_: SOCKET if is_idle else RUNNING)
    monkeypatch.setattr(following, "move_instance", move := mock.Mock())
    fields, member._effects = member.board.fields, None
    fields[shared.LESSEE], fields[shared.LIMIT] = holder, 9 * S
    member._obey(WAKE_FIRST)
    begin(member, 1)
    for _ in range(2):
        member.before_request(member.leader, "job-ingest.submit")
    assert (member.now, fields[shared.REACHED], move.call_count) == (now * S, now * S, now)
    assert fields[shared.LESSEE] == (holder != PID)


def test_a_member_that_leaves_lets_the_instance_catch_up(member, monkeypatch, leads):
    monkeypatch.setattr(following, "move_instance", move := mock.Mock())
    monkeypatch.setenv(following.JOB_PATH, "/f1")
    member.board.fields[shared.AHEAD] = 3600 * S
    member.leave()
    assert (member.is_over, declared(member), move.call_count, continued.date_offset) == (True, None, 1, None)
    assert leads["monotonic"] > 3000e9


def test_a_member_that_cannot_start_its_agent_leaves(member, monkeypatch):
    monkeypatch.setattr(member_module, "start_new_thread", mock.Mock(side_effect=RuntimeError))
    assert begin(member, None, member.leader, is_done=lambda: False).is_over


def test_after_the_block_waits_end_in_real_time(member, block, real, monkeypatch):
    monkeypatch.setenv(following.JOB_PATH, "/f1")
    for module in ("member", "monotonic"):
        monkeypatch.setattr(f"pytest_flux.clock.following.{module}.time", real)
    start, member.board.fields[shared.NOW] = real.now, 50 * S
    waits = [begin(member, 3), begin(member, None, is_done=lambda: real.now > start + 1), begin(member, None)]
    monkeypatch.setattr(real, "sleep", lambda seconds: setattr(real, "now", real.now + seconds + 1e-6))
    block.close()
    assert (member.is_over, block.remaining, continued.time()) == (True, [PID], 50)
    member._serve()
    assert [wait.is_over for wait in waits] == [True, True, False]
    assert real.now - start == pytest.approx(3, abs=0.01)
    assert os.listdir(os.path.dirname(block.board.directory)) == []


@pytest.mark.parametrize("clock_moves", [False, True])
def test_time_flows_for_a_job_that_is_being_killed(member, helpers, real, monkeypatch, clock_moves):
    monkeypatch.setattr(member_module, "time", real)
    member.board.fields[shared.NOW] = 50 * S
    member.note_signal()
    member.note_signal()
    [flow] = helpers
    waits = [begin(member, 100), begin(member, 121), begin(member, None, is_done=lambda: True)]
    if clock_moves:
        real.sleep = lambda _: member.board.fields.__setitem__(shared.NOW, 51 * S)
    flow()
    assert [wait.is_over for wait in waits] == [not clock_moves, False, not clock_moves]
    assert member.now == (51 if clock_moves else 150) * S


def test_only_one_process_moves_the_clock(block):
    with pytest.raises(ClockError, match="another process already moves"):
        Members(block.board.directory)
    assert os.stat(following.driver_socket(block.board.directory)).st_mode & 0o077 == 0
    block.forget()
    Members(block.board.directory).close()


def test_members_are_woken_in_the_order_of_their_deadlines(block, join):
    agents = [join(7, 5 * S), join(8, 3 * S), join(9, S), join(10, math.inf, is_polled=True)]
    assert (block.next_deadline(), block.wake_first(3 * S - 1, math.inf)) == (3 * S, False)
    assert block.wake_first(3 * S, math.inf)
    assert (block.last_woken, block.may_jump_locally, block.board.fields[shared.LIMIT]) == (8, True, 5 * S)
    assert list(map(received, agents)) == [None, WAKE_FIRST, None, None]
    block.wake_all(3 * S)
    assert list(map(received, agents)) == [None, WAKE_ALL, WAKE_ALL, WAKE_ALL]


def test_polled_waits_are_checked_after_each_change(block, join):
    assert not block.check_polled_waits(0)
    agent = join(7, S, is_polled=True)
    assert [block.check_polled_waits(progress) for progress in (0, 0, 1)] == [True, False, True]
    assert received(agent) == CHECK * 2
    # The process has executed another Python program.
    successor = join(7, S, is_polled=True, waits=1)
    assert block.check_polled_waits(1)
    assert (received(agent), received(successor)) == (b"", CHECK)


def test_members_that_have_exited_are_forgotten(driver, instance, block, join, monkeypatch):
    detached, exited, busy = range(NO_PID, NO_PID + 3)
    monkeypatch.setattr(process_table, "has_exited", lambda pid: pid == exited)
    monkeypatch.setattr(block.outsiders, "detached", lambda: [detached])
    agent = join(exited, S)
    join(busy, 2 * S, is_busy=True)
    block.wake_all(0)
    block.wake_first(2 * S, 0)
    assert (kind_of(driver.look(3)[1]), block.board.fields[shared.REACHED]) == (CHANGED, 3)
    assert (instance.looks[0]["programs"], instance.looks[0]["members"]) == ([detached], [busy])
    assert (received(agent), received(agent), block.next_deadline()) == (WAKE_FIRST, b"", 2 * S)
    assert sorted(os.listdir(block.board.directory)) == [str(busy), "board"]


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (RUNNING, [WORKING] * 3),
        (PASSIVE, [""] * 3),
        (UNKNOWN, [WORKING, "", WORKING]),
        (BLOCKED, [WAITING] * 3),
        (SOCKET, [""] * 3),
        (NETWORK, [CHANGED, "", CHANGED]),
    ],
)
def test_threads_of_members_outside_our_waits(block, join, real, monkeypatch, state, expected):
    monkeypatch.setattr(threads, "read_thread", mock.Mock(side_effect=[(state, cpu) for cpu in (1, 1, 2)]))
    join(7, math.inf, [70])
    for each in expected:
        assert kind_of(block.find_holds([])) == each
        real.now += 0.125


@pytest.mark.parametrize(
    ("name", "command", "state"),
    [
        ("bash", b"bash\0tool.sh\0", WAITING),
        ("python", b"python\0-S\0tool.py\0", WAITING),
        ("flux", b"python\0bin/flux\0", ""),
        ("solver", b"python\0-IS\0bin/solver\0", ""),
        ("python", b"python\0-c\0from pytest_flux.launcher.flux_start import main\0", ""),
    ],
)
def test_a_real_timeout_holds_the_clock_unless_it_is_ours(block, monkeypatch, name, command, state):
    pid = 1 << 30
    monkeypatch.setattr(process_table, "threads_of", lambda _: [7, 8])
    monkeypatch.setattr(process_table, "name_of", lambda _: name)
    monkeypatch.setattr(process_table, "read_file", lambda _, file: command if file == "cmdline" else b"")
    assert kind_of(block.outsiders.find_holds([], [pid])) == ""
    monkeypatch.setattr(real_sleep, "has_timeout", lambda _, thread, **__: thread == 8)
    assert kind_of(block.outsiders.find_holds([], [pid])) == state
    assert kind_of(block.outsiders.find_holds([pid], [pid])) == ""


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        ("270 0x1 0x0 0x0 0x0 0x7f 0x0", True),
        ("270 0x1 0x7f 0x7f 0x7f 0x0 0x7f", False),
        ("7 0x7f 0x1 0x64 0x0 0x0 0x0", True),
        ("7 0x7f 0x1 0xffffffff 0x0 0x0 0x0", False),
        ("0 0x0 0x7f 0x1 0x0 0x0 0x0", None),
        ("running", None),
    ],
)
def test_timeouts_of_system_calls(monkeypatch, call, expected):
    monkeypatch.setattr(real_sleep, "os", mock.Mock(**{"uname.return_value.machine": "x86_64"}))
    monkeypatch.setattr(real_sleep, "process_table", mock.Mock(read_file=lambda *_: call.encode()))
    assert real_sleep.has_timeout(7, 7) is expected


def test_daemons_are_found_by_their_environment(block, monkeypatch):
    mark = os.fsencode(f"{following.VARIABLE}={block.board.directory}\0")
    daemon, worker, child, shell, grandchild, late, unfollowed = pids = range(1 << 30, (1 << 30) + 7)
    parents = {daemon: 1, worker: daemon, child: PID, shell: PID, grandchild: shell, late: unfollowed, unfollowed: 1}
    environments = dict.fromkeys((daemon, worker, child, grandchild), mark)
    monkeypatch.setattr(process_table, "process_ids", lambda: list(pids))
    monkeypatch.setattr(process_table, "parent_of", lambda pid: parents.get(pid, 0))
    monkeypatch.setattr(process_table, "environment_of", lambda pid: environments.get(pid, b""))
    monkeypatch.setattr(process_table, "read_file", lambda *_: b"0.1 %d" % len(pids))
    assert block.outsiders.detached() == [daemon]
    environments[late] = mark
    assert [block.outsiders.detached() for _ in range(4)] == [[daemon, late]] * 4
    environments[unfollowed], pids = mark, pids[1:]
    parents[worker] = 1
    assert block.outsiders.detached() == [worker, late]


def test_orphans_of_jobs_are_found_although_a_broker_has_adopted_them(block, monkeypatch):
    mark = os.fsencode(f"{following.VARIABLE}={block.board.directory}\0")
    broker, orphan, other, child = pids = range(1 << 30, (1 << 30) + 4)
    clock = os.fsencode(f"PYTEST_FLUX_CLOCK={block.board.directory.removesuffix('.d')}\0")
    environments = {broker: b"", orphan: clock + mark, other: mark, child: clock + mark}
    monkeypatch.setattr(process_table, "process_ids", lambda: list(pids))
    monkeypatch.setattr(process_table, "parent_of", {broker: PID, orphan: broker, other: broker, child: PID}.get)
    monkeypatch.setattr(process_table, "environment_of", environments.get)
    assert block.outsiders.detached() == [orphan]


@pytest.mark.parametrize(("cpu", "expected"), [(0.5, (8, 0.5)), (None, (None, None))])
def test_a_look_names_the_woken_member_if_it_is_blocked_again(driver, instance, block, monkeypatch, cpu, expected):
    monkeypatch.setattr(activity, "blocked_cpu", {8: cpu}.get)
    block.last_woken = 8
    driver.look()
    assert (instance.looks[0].get("blocked"), instance.looks[0].get("cpu")) == expected


def test_a_table_that_is_being_created_declares_nothing(tmp_path):
    (tmp_path / "7").touch()
    assert [shared.read_declaration(str(tmp_path), pid) for pid in (7, 8)] == [None, None]


@pytest.mark.parametrize("is_busy", [True, False])
def test_a_member_that_awaits_a_prompt_answer_counts_as_running(block, join, monkeypatch, is_busy):
    monkeypatch.setattr(process_table, "is_runnable", lambda _: False)
    assert not block.is_last_woken_running()
    join(8, S, is_busy=is_busy)
    block.last_woken = 8
    assert block.is_last_woken_running() is is_busy


def test_a_program_between_two_real_timeouts_holds_the_clock(block, monkeypatch):
    monkeypatch.setattr(process_table, "threads_of", lambda _: [7])
    monkeypatch.setattr(process_table, "read_file", lambda _, file: b"running\n" if file == "syscall" else b"")
    assert kind_of(block.outsiders.find_holds([], [1 << 30])) == WAITING
