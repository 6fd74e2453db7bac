"""The decisions of the timekeepers, with fake neighbours and processes. Real time passes only on request."""

from __future__ import annotations

import errno
import os
import signal
import socket
import subprocess
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux.clock import thresholds
from pytest_flux.clock.following import file_ages
from pytest_flux.clock.holds import WORKING, Hold
from pytest_flux.embedded.broker.clock import nested, outliving, sleepers, socket_service, start, table
from pytest_flux.embedded.broker.clock.leader import Advance, LeadingTimekeeper, Look
from pytest_flux.embedded.broker.clock.listener import Channel, ClockListener
from pytest_flux.embedded.broker.clock.service import (
    ClockFollowService,
    ClockService,
    NestedClockService,
    make_timekeeper,
)
from pytest_flux.embedded.broker.clock.timekeeper import Report, Timekeeper, Workload, merge
from pytest_flux.embedded.broker.overlay.peers import HEARTBEAT
from pytest_flux.environment import clock_socket, following
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import CONTROL
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.virtual_clock import VirtualClock

S = 1_000_000
START = 1000
PID = 1 << 30
"""No process can have this id or a higher one."""


class Attributes(dict):
    set = correct = dict.__setitem__

    def enclosing_jobs(self):
        return []


def request(topic="", /, **fields):
    made = mock.Mock(topic=topic, **{"json.return_value": fields})
    made.field = lambda name, _kind, *default: fields.get(name, *default)
    return made


def answer_to(made):
    return made.respond.call_args[0][0] if made.respond.called else None


class Broker:
    """The surroundings of a timekeeper. As in the reactor, it only becomes idle after something has happened."""

    def __init__(self, kind=LeadingTimekeeper, rundir=""):
        self.clock, self.real, self.is_stirred = VirtualClock(START), VirtualClock(0), False
        self.call_later, self.monotonic = self.real.call_later, self.real.monotonic
        self.call = self.call_soon = lambda callback: callback()
        self.router = mock.Mock(uuid="own", rank=0)
        self.overlay = SimpleNamespace(online=[], tracers=[], on_change=[])
        self.attributes = Attributes({"clock.mode": "manual", "rundir": rundir})
        self.work = SimpleNamespace(busy=False, unsettled=False, helpers=set(), job_events=0, has_jobs=False)
        vars(self.work).update(roots=[], spares=[], clients=[], live_jobs=[], initial_program=0, waits_for_site=False)
        vars(self.work).update(newest_job=0, killed_jobs=[], has_slow_kill=False, is_leaving=False)
        workload = Workload(*(lambda name=name: getattr(self.work, name) for name in Workload._fields))
        self.keeper = kind(self.clock, self, self.router, self.overlay, self.attributes, workload)
        self.holds = []
        if kind is LeadingTimekeeper:
            self.keeper._table.watch = mock.Mock(cpu={}, holds=[], **{"look.side_effect": lambda *_: self.holds})
        self.keeper.state_changed("run")
        self.run()

    def stir(self):
        self.is_stirred = True

    def run(self, real=0.0):
        """Run until nothing happens any more, let ``real`` seconds pass, and run again. Return the virtual time."""
        for seconds in (0, real):
            self.real.move(self.real.state[0] + round(seconds * S))
            for _ in range(200):
                has_run = self.real.run_due(self.call) | self.clock.run_due(self.call)
                if not (has_run or self.is_stirred):
                    break
                self.is_stirred = False
                self.on_idle()
            else:
                raise AssertionError("the timekeeper never rests")
        return self.clock.time() - START

    def change(self, **work):
        vars(self.work).update(work)
        self.stir()
        return self.run()

    def advance(self, goal=None, **options):
        made = request()
        self.keeper.add(Advance(made, made.release, None if goal is None else round(goal * S), **options))
        self.run()
        return made

    def look(self, goal=None, *, programs=()):
        return answer_to(self.advance(goal, look=Look(programs)))

    def timer(self, seconds):
        return self.clock.call_later(seconds, lambda: None)

    def connect(self, **message):
        channel = mock.Mock()
        self.keeper.socket._serve(channel, message)
        self.change()
        return channel

    def sleep(self, seconds, *, or_real=False, watch=False, pid=PID):
        return self.connect(sleep=seconds, pid=pid, or_real=or_real, watch=watch)

    def sent(self, method):
        """Remove and return the requests whose topics end with ``method``."""
        calls = self.router.rpc.call_args_list
        found = [call for call in calls if call[0][0].endswith(method)]
        calls[:] = [call for call in calls if not call[0][0].endswith(method)]
        return found

    def report(self, **fields):
        """Answer the survey as the only child."""
        [call] = self.sent("settle")
        call[0][2](mock.Mock(errnum=0, **{"json.return_value": fields}))
        return self.change()


@pytest.fixture
def broker(monkeypatch, tmp_path):
    monkeypatch.setattr("pytest_flux.reactor.virtual_clock._real_now", lambda: 0)
    monkeypatch.setenv(clock_socket.VARIABLE, "/outer/clock")
    return Broker(rundir=tmp_path)


def submission(topic="job-ingest.submit", routes=("client",)):
    return mock.Mock(topic=topic, routes=list(routes))


def test_advances(broker):
    broker.timer(5)
    broker.timer(9)
    for goal, options, now in ((5, {}, 5), (None, {"by": S}, 6), (2, {}, 6)):
        made = broker.advance(goal, **options)
        assert answer_to(made)["now"] - START == now
        made.release.assert_called_once_with(made)
    assert answer_to(made)["next"] == START + 9


def test_requests_wait_for_jobs_that_are_being_started_and_fail_at_the_end(broker):
    broker.change(unsettled=True)
    dropped, kept, callback = broker.advance(5), broker.advance(5), mock.Mock()
    broker.keeper.call_at_rest(callback)
    broker.keeper.drop(dropped)
    assert (broker.run(), callback.called) == (0, False)
    assert broker.keeper.put_off(submission())
    broker.keeper.state_changed("cleanup")
    assert (kept.error.call_args[0][0], kept.release.called, dropped.error.called) == (errno.ECANCELED, True, False)
    assert (broker.clock.is_running, broker.router.request.called) == (True, True)
    with pytest.raises(FluxError, match="state 'run'"):
        broker.advance(5)


def test_callbacks_come_before_the_next_move(broker):
    seen = []
    broker.clock.call_later(2, lambda: broker.keeper.call_at_rest(lambda: seen.append(broker.clock.time())))
    assert (answer_to(broker.advance(5))["now"], seen) == (START + 5, [START + 2])
    broker.keeper.call_at_rest(seen.clear)
    assert (broker.run(), seen) == (5, [])


def test_requests_are_passed_on_one_by_one(broker):
    put_off, passed = broker.keeper.put_off, broker.router.request
    passed.side_effect = lambda message: put_off(message) and pytest.fail("queued again")
    assert not any(map(put_off, [submission("kvs.commit"), submission(routes=["own"])]))
    messages = [submission(), submission("job-manager.raise")]
    assert all(map(put_off, messages))
    broker.run()
    assert [call[0][0] for call in passed.call_args_list] == messages
    assert put_off(submission())
    broker.work.busy = True
    assert (put_off(submission()), passed.call_count) == (False, 3)


def test_requests_wait_only_briefly_for_a_rank_that_does_not_answer(broker):
    broker.overlay.online.append(1)
    for _ in range(3):
        broker.keeper.put_off(submission())
    broker.run(1.5)
    assert [each.owner for each in broker.keeper.holds_of_brokers()] == ["rank 1 or one of its descendants"]
    broker.report()
    broker.overlay.tracers[0]("tx", 1, submission())
    broker.run(1)
    assert broker.router.request.call_count == 3
    broker.overlay.tracers[0]("tx", 1, submission())
    for _ in range(2):
        broker.keeper.put_off(submission())
    for real, count in ((1.9, 3), (0.1, 5)):
        broker.run(real)
        assert broker.router.request.call_count == count


def test_time_moves_after_a_survey_without_messages(broker):
    broker.overlay.online.append(1)
    made = broker.advance(9)
    assert broker.report(moved=True) == 0
    broker.keeper.note_change()
    assert broker.report() == 0
    assert broker.report(due=4 * S) == 4
    assert (broker.report(), answer_to(made)) == (9, None)
    broker.report(busy=True)
    assert answer_to(made)["busy"]
    broker.overlay.on_change[0](SimpleNamespace(is_online=True, rank=1))
    assert broker.sent("set")[0][0][1]["moment"] == 9 * S
    assert not broker.keeper.describe()["busy"]


@pytest.mark.parametrize("programs", [(), (2,)])
@pytest.mark.parametrize("goal", [0, 9])
def test_a_look_at_processes_needs_a_survey_but_the_jump_after_it_only_one(broker, goal, programs):
    broker.overlay.online.append(1)
    broker.work.busy = not programs
    broker.advance(look=Look(programs))
    broker.report()
    made = broker.advance(goal, look=Look(programs))
    assert answer_to(made) is None
    broker.report()
    assert answer_to(made)["now"] == START + goal


def test_a_look_begins_with_what_the_client_has_seen(broker):
    broker.advance(look=Look((7,), blocked=(7, 0.25)))
    assert [call[0] for call in broker.keeper._table.watch.method_calls] == ["note_blocked", "look"]
    broker.keeper._table.watch.note_blocked.assert_called_once_with(7, 0.25)


def test_looks_cover_all_processes(broker, monkeypatch):
    monkeypatch.setattr("pytest_flux.system.process_table.parent_of", {7: 1, 8: 7, 9: 3, 1: 0, 3: 0}.get)
    monkeypatch.setattr(table, "has_exited", lambda pid: pid == 3)
    assert (broker.look()["holds"], broker.keeper._table.watch.look.called) == ([], False)
    channels = [broker.sleep(None, watch=True, pid=pid) for pid in (7, 8, 9)]
    vars(broker.work).update(roots=[3], clients=[4], spares=[5])
    assert broker.look(programs=[2])["holds"] == []
    broker.keeper._table.watch.look.assert_called_once_with([3, 2, 7], {0, 4, 7, 8, 9}, {0, 5}, [])
    broker.work.helpers = {"housekeeping"}
    for real, count in ((5, 1), (1.5, 1), (0.5, 0)):
        broker.run(real)
        assert len(broker.look()["holds"]) == count
    for channel in channels:
        channel.on_close()
    assert not broker.look()["busy"]


def test_a_client_stops_time(broker):
    stop, look = request(), request()
    broker.keeper.add(Advance(look, look.release, 9 * S, look=Look(())))
    for _ in range(2):
        broker.keeper.stops.stop_time(stop)
    advance = broker.advance(5)
    assert (broker.run(), stop.respond.call_count, answer_to(look)) == (0, 1, None)
    broker.keeper.let_go(stop)
    assert (broker.run(), answer_to(look)["now"], answer_to(advance)["now"]) == (5, START, START + 5)


def test_a_guard_stops_time_after_the_next_event(broker):
    broker.advance(1)
    broker.timer(4)
    broker.keeper.stops.guard(guard := request(), S, 0)
    broker.advance(9)
    assert (answer_to(guard)["now"], broker.run()) == (START + 5, 5)
    broker.keeper.stops.guard(second := request(), 5 * S, 0)
    broker.keeper.let_go(guard)
    assert (broker.run(), answer_to(second)) == (9, None)
    broker.keeper.put_off(submission("resource.drain"))
    broker.advance()
    assert answer_to(second)["now"] == START + 9


@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_a_look_leads_its_client_into_a_guard(broker, is_withdrawn):
    broker.work.job_events = 2
    broker.keeper.stops.guard(guard := request(), 0, 2)
    assert broker.look()["next"] is None
    broker.sleep(None)
    assert (broker.look()["next"], answer_to(guard)) == (START + 1e-6, None)
    if is_withdrawn:
        broker.keeper.let_go(guard)
    broker.look(1e-6)
    assert (broker.run(), (answer_to(guard) or {}).get("job_events")) == (0, None if is_withdrawn else 3)


def test_sleepers_wake_when_the_driver_says_so(broker):
    broker.keeper.drive(request())
    channels = [broker.sleep(5, pid=pid) for pid in (PID + 1, PID)]
    for wakes, calls in ((False, [0, 0]), (False, [0, 0]), (True, [0, 1]), (True, [1, 1])):
        answer = answer_to(broker.advance(5, look=Look(driver=PID + 2, wakes=wakes)))
        assert [channel.send.call_count for channel in channels] == calls
        assert answer["next"] == (None if all(calls) else START + 5)
    assert broker.keeper._sleepers.pids == []


@pytest.mark.parametrize("cause", ["later goal", "advance", "driver leaves", "kill", "start"])
def test_sleepers_do_not_wait_for_the_driver_in_vain(broker, cause):
    broker.keeper.drive(driver := request())
    channel = broker.sleep(5)
    broker.advance(5, look=Look(driver=PID + 2))
    assert not channel.send.called
    {
        "later goal": lambda: broker.advance(6, look=Look(driver=PID + 2)),
        "advance": lambda: broker.advance(5),
        "driver leaves": lambda: broker.keeper.let_go(driver),
        "kill": lambda: broker.change(unsettled=True, killed_jobs=[1]),
        "start": lambda: broker.change(unsettled=True),
    }[cause]()
    broker.run(thresholds.SLEEP_BESIDE_START if cause == "start" else thresholds.SLEEP_BESIDE_KILL)
    channel.send.assert_called_once_with(True)


@pytest.mark.parametrize(("count", "woken"), [(thresholds.MOST_TURNS, 1), (thresholds.MOST_TURNS + 1,) * 2])
def test_a_crowd_of_jobs_takes_one_turn(broker, count, woken):
    broker.keeper.drive(request())
    script, jobs = broker.sleep(5), [broker.connect(sleep=5, pid=PID, job=f"/f{each}") for each in range(count)]
    for wakes in (False, True):
        broker.advance(5, look=Look(driver=PID + 2, wakes=wakes))
    assert (sum(each.send.called for each in jobs), script.send.called) == (woken, False)


def test_instant_tasks_wait_for_a_driver_within_limits(broker):
    assert broker.sleep(0).send.called
    broker.keeper.drive(request())
    *first, last = [broker.sleep(0) for _ in range(thresholds.MOST_INSTANT_TASKS + 1)]
    assert (any(each.send.called for each in first), last.send.called) == (False, True)
    broker.run(thresholds.INSTANT_TASK_DELAY)
    assert all(each.send.called for each in first)


def test_the_order_of_turns(broker):
    # With an initial program, an expired `timeout` is not reported.
    broker.work.initial_program = PID + 3
    turns = [
        [{"watch": True}],
        [{"job": "/fz", "task": "0"}, {"job": "/fz", "task": "1"}],
        [{"job": "/f21/f5"}],
        [{"job": "/f21", "works": True}],
        [{"job": "/f21"}],
        [{}],
    ]
    broker.keeper.drive(request())
    channels = [[broker.connect(sleep=5, pid=PID, **each) for each in turn] for turn in reversed(turns)]
    broker.advance(5, look=Look(driver=PID + 2))
    while channels:
        broker.advance(5, look=Look(driver=PID + 2, wakes=True))
        assert all(each.send.called for each in channels.pop())
        assert not any(each.send.called for turn in channels for each in turn)


@pytest.mark.parametrize("obstacle", ["kill", "no driver"])
def test_a_sleep_ends_in_real_time_only_if_the_clock_is_stuck(broker, obstacle):
    broker.keeper.drive(driver := request())
    channel, exact = broker.connect(sleep=5, pid=PID, or_real=True, job="/f2"), broker.sleep(9)
    broker.run(10)
    assert not channel.send.called
    broker.change(unsettled=True, killed_jobs=[1]) if obstacle == "kill" else broker.keeper.let_go(driver)
    broker.run(0.1)
    assert (channel.send.called, exact.send.called, broker.clock.due()) == (True, False, 9 * S)


@pytest.mark.parametrize(
    ("killed", "seconds"), [([], thresholds.SLEEP_BESIDE_START), ([1], thresholds.SLEEP_BESIDE_KILL)]
)
def test_an_overdue_sleep_waits_for_another_job_but_not_forever(broker, killed, seconds):
    broker.keeper.drive(request())
    channel = broker.connect(sleep=1, pid=PID, or_real=True, job="/f3")
    broker.change(unsettled=True, killed_jobs=killed)
    broker.run(1)
    broker.run(seconds - 0.5)
    assert not channel.send.called
    broker.run(0.5)
    assert channel.send.called


@pytest.mark.parametrize(
    ("killed", "changing", "ended"), [([], None, []), ([2], None, ["/f2/f3"]), ([], "f2", ["/f2", "/f2/f3"])]
)
def test_a_nested_instance_ends_only_its_own_sleeps(broker, killed, changing, ended):
    broker.keeper.drive(request())
    broker.connect(join=True).on_message({"killed": killed, "changing": changing})
    sleeps = {job: broker.connect(sleep=1, pid=PID, or_real=True, job=job) for job in ("", "/f2", "/f2/f3", "/f4")}
    broker.run(1)
    assert [job for job, channel in sleeps.items() if channel.send.called] == ended


@pytest.mark.parametrize(
    ("look", "seconds"), [(None, thresholds.BETWEEN_CALLS), (Look(is_step=True), thresholds.BETWEEN_STEPS)]
)
def test_only_new_work_sleeps_in_real_time_between_two_steps(broker, look, seconds):
    broker.change(newest_job=1)
    sleeps = [broker.sleep(5, or_real=True)]
    broker.run(4.95)
    broker.advance(1, look=look)
    sleeps += [broker.connect(sleep=0.05, pid=PID, or_real=True, job=job) for job in ("/f2", "/f3", "")]
    broker.run(seconds - 0.1)
    assert [each.send.called for each in sleeps] == [False, False, True, True]
    broker.run(0.2)
    assert all(each.send.called for each in sleeps)


@pytest.mark.parametrize(("moved", "delay"), [(0, 0), (0.01, 0.1), (4, thresholds.BETWEEN_CALLS)])
def test_a_sleep_ends_soon_after_the_last_step(broker, moved, delay):
    channel = broker.sleep(5, or_real=True)
    broker.run(4.9)
    broker.advance(moved, look=Look(is_step=True))
    broker.run(0.1)
    assert not channel.send.called
    broker.keeper.overdue.note_last_step()
    broker.run(delay * 1.01)
    assert channel.send.called


def test_a_slow_kill_in_a_nested_instance_ends_other_sleeps(broker):
    broker.keeper.drive(request())
    broker.connect(join=True).on_message({"killed": [2], "slow": True, "changing": None})
    channel = broker.sleep(1, or_real=True)
    broker.run(1)
    assert channel.send.called


def test_alarms(broker, monkeypatch):
    started = {7: 1.0, 8: 1.0, 9: 1.0, 10: None}
    monkeypatch.setattr(sleepers, "start_time", started.get)
    monkeypatch.setattr(sleepers, "os", mock.Mock())
    for pid, seconds in ((7, 1), (7, 5), (8, 5), (9, 5), (9, 0), (10, 5)):
        broker.connect(alarm=seconds, pid=pid).send.assert_called_once_with(True)
    started[8] = 2.0
    broker.advance(4)
    assert not sleepers.os.kill.called
    broker.advance(5)
    sleepers.os.kill.assert_called_once_with(7, signal.SIGALRM)


def test_other_requests_on_the_clock_socket(broker):
    broker.connect(now=clock_socket.PLAIN).send.assert_called_once_with(START * S * 1000)
    channel = broker.connect(reach=5 * S)
    [((_, payload, answered), _)] = broker.sent("clock.look")
    answered(None)
    assert (payload, channel.send.called) == ({"to": 5}, True)


def test_auto_waits_for_drivers_and_processes(broker):
    broker.timer(5)
    broker.keeper.drive(driver := request())
    broker.keeper.set_mode("auto")
    assert broker.run() == 0
    broker.keeper.let_go(driver)
    assert broker.run() == 5
    broker.work.busy, broker.holds = True, [Hold(WORKING)]
    broker.timer(5)
    broker.sleep(None)
    assert (broker.clock.is_running, broker.keeper._table.watch.look.called) == (True, False)
    broker.keeper.drive(driver)
    assert not broker.clock.is_running
    broker.keeper.let_go(driver)
    channel = broker.sleep(20)
    assert (broker.run(), broker.clock.is_running) == (5, True)
    broker.holds = []
    assert (broker.run(0.05), channel.send.called) == (25, True)
    broker.keeper.set_mode("manual")
    assert not broker.clock.is_running


def test_the_children_learn_when_the_clock_runs_and_stops(broker):
    broker.overlay.online.append(1)
    broker.work.busy = True
    broker.keeper.set_mode("auto")
    broker.run()
    broker.keeper.stops.stop_time(request())
    broker.change()
    broker.keeper.state_changed("cleanup")
    assert [call[0][1]["base"] for call in broker.sent("set")] == [None, 0, None, 0]


@pytest.mark.parametrize("reason", ["timeout", "job", "timer", "submission", "canceled"])
def test_auto_jumps_to_a_passive_timer_only_for_a_reason(broker, reason):
    broker.timer(60)
    broker.keeper.auto.planned["fault"] = reason == "submission"
    broker.keeper.set_mode("auto")
    assert broker.run(thresholds.PLANNED_FAULT_LAPSE - 1) == 0
    broker.keeper.put_off(submission())
    if reason == "timer":
        broker.timer(60)
    if reason == "canceled":
        broker.keeper.auto.planned.pop("fault")
    assert (broker.run(1) if reason == "timeout" else broker.change(has_jobs=reason == "job")) == 60
    assert (broker.real.due(), bool(broker.keeper.auto.planned)) == (
        None,
        reason not in ("submission", "canceled"),
    )


def test_a_nested_instance_takes_part_in_surveys(broker):
    channel = broker.connect(join=True)
    made = broker.advance(9)
    assert [call[0][0]["survey"] for call in channel.send.call_args_list] == [False, True]
    assert [each.owner for each in broker.keeper.holds_of_brokers()] == ["a nested instance"]
    channel.on_message({"changed": True})
    for now in (0, 4):
        channel.on_message({"report": {"due": 4 * S, "job_events": 3}})
        assert broker.change() == now
    channel.on_close()
    assert (broker.change(), made.respond.called, broker.keeper.count_job_events()) == (9, True, 3)


def test_an_inner_instance_gets_the_time_before_the_one_around_it(broker):
    order = []
    for name in ("outer", "middle", "inner"):
        broker.connect(join=True).send.side_effect = lambda _, name=name: order.append(name)
    broker.advance(9)
    assert order == ["inner", "middle", "outer"]


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_batch_script_that_ends_just_after_a_survey_holds_the_clock(broker, has_ended):
    channel, inner = broker.connect(join=True), Broker(nested.NestedTimekeeper)
    inner.keeper._channel = mock.Mock(send=channel.on_message)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as script:
        inner.work.initial_program, broker.work.busy = script.pid, True
        inner.timer(3600)
        inner.change()
        broker.keeper.set_mode("auto")
        broker.run()
        inner.keeper._receive(channel.send.call_args[0][0])
        inner.run()
        if has_ended:
            script.communicate()
        assert broker.change() == (0 if has_ended else 3600)


def test_a_rank_reports_changes_to_its_parent(broker):
    rank, reports = Broker(Timekeeper), []
    rank.overlay.online.append(2)
    rank.keeper.set(request(start=5 * S, moment=S, base=None, mode="auto", socket="/new"))
    assert (rank.is_stirred, rank.attributes) == (
        True,
        {"clock.mode": "auto", "rundir": "", "broker.starttime": "5.00"},
    )
    assert rank.sent("set")[0][0][1] == {"start": 5 * S, "moment": S, "base": None, "mode": "auto", "socket": "/new"}
    heartbeat = mock.Mock(topic=None, type=CONTROL, aux1=HEARTBEAT)
    for message in (submission("clock-follow.set"), heartbeat, submission(), heartbeat):
        rank.overlay.tracers[0]("rx", 2, message)
        rank.keeper.survey(reports.append)
        rank.report(due=10 * S)
    assert [(each.moved, each.due) for each in reports] == [(moved, 10 * S) for moved in (0, 0, 1, 0)]
    for seconds, busy, changes in ((9, False, 0), (8, False, 1), (8, False, 0), (8, True, 1)):
        rank.timer(seconds)
        rank.change(busy=busy)
        assert len(rank.sent("changed")) == changes


def test_reports_are_merged():
    first, second = Report(5, busy=True, roots=[1], clients=[2]), Report(unsettled=True, roots=[3], ignored=[4])
    assert merge([first, second]) == Report(5, True, False, True, [1, 3], [2], [4])


def test_rank_0_of_a_nested_instance(broker):
    inner = Broker(nested.NestedTimekeeper)
    channel = inner.keeper._channel = mock.Mock()
    state = {"start": (START - 10) * S, "moment": 12 * S, "base": None}
    inner.timer(5)
    inner.keeper._receive({**state, "survey": True})
    assert inner.run() == 2
    pid = [os.getpid()]
    channel.send.assert_called_once_with({"report": Report(15 * S, False, False, False, [], pid, pid)._asdict()})
    inner.overlay.online.append(1)
    inner.keeper._receive({**state, "moment": 13 * S, "survey": False})
    assert (len(inner.sent("set")), inner.is_stirred) == (1, True)
    inner.change(busy=True)
    channel.send.assert_called_with({"changed": True})
    inner.router.rank = 1
    inner.change(busy=False)
    assert inner.sent("changed")
    inner.keeper.state_changed("cleanup")
    inner.keeper._receive({**state, "survey": True})
    assert (inner.clock.is_running, channel.send.call_args[0][0]["report"]["unsettled"]) == (True, True)
    inner.keeper.close()
    assert channel.close.called


def test_a_nested_instance_without_an_outer_clock_runs_in_real_time(broker):
    inner = Broker(nested.NestedTimekeeper)
    inner.keeper.join()
    assert (inner.clock.is_running, start.make_shared_clock(Attributes())) == (True, None)
    NestedClockService(inner.router, mock.Mock(), inner.keeper).receive(submission("clock.advance"))
    assert inner.router.refuse.call_args[0][1] == errno.EPERM


@pytest.fixture
def block(broker, tmp_path, monkeypatch):
    """A block has ended, which the jobs 1 (f2) and 2 (f3) outlive. A process's id is the digit in its job's id."""
    monkeypatch.setattr(socket_service, "ClockListener", mock.Mock())
    monkeypatch.setattr(outliving, "report_limit", mock.Mock())
    monkeypatch.setattr(outliving, "environment_of", lambda pid: b"PYTEST_FLUX_JOB_PATH=/f%d/f9\0" % pid)
    broker.keeper.socket.listen(broker, f"{tmp_path}/clock")
    assert not broker.keeper.outliving.note_end_of_block()
    broker.change(live_jobs=[1, 2], busy=True)
    assert broker.keeper.outliving.note_end_of_block()
    yield following.directory_of(f"{tmp_path}/clock")
    broker.keeper.close()
    assert (os.listdir(tmp_path), socket_service.ClockListener().close.called) == ([], True)
    assert clock_socket.VARIABLE not in os.environ


def test_a_process_off_the_clock_keeps_the_clock_from_moving(broker, block):
    assert [following.has_outlived({following.JOB_PATH: path}, block) for path in ("/ƒ2/f7", "/f4")] == [True, False]
    for pid in (2, 3, 4):
        broker.connect(off_clock=pid).send.assert_called_once_with(True)
    made, behind = request(), request()
    for each, goal in ((made, S), (behind, 0)):
        broker.keeper.add(Advance(each, each.release, goal))
    assert (broker.run(), made.release.called, behind.respond.called) == (0, True, True)
    assert made.error.call_args[0][1].count("has outlived") == 2
    broker.change(live_jobs=[5])
    assert broker.advance(1).respond.called


@pytest.mark.parametrize(("mode", "ended"), [("auto", 1), ("manual", 0), ("canceled", 0)])
def test_auto_ends_the_job_of_a_process_off_the_clock_after_a_while(broker, block, mode, ended):
    broker.connect(off_clock=2)
    broker.keeper.set_mode("auto")
    broker.sleep(60)
    assert (broker.run(thresholds.OUTLIVING_LAPSE - 1), broker.sent("raise")) == (0, [])
    if mode == "canceled":
        broker.change(live_jobs=[])
        # The clock is running, so the time file needs a timer.
        assert broker.real.pending_timers() == [broker.keeper.socket._time_files._tick]
    else:
        broker.keeper.set_mode(mode)
    broker.run(1)
    assert len(broker.sent("raise")) == outliving.report_limit.call_count == ended


def test_a_process_off_the_clock_after_a_jump_ends_its_job(broker, block):
    broker.advance(0.5)
    broker.connect(off_clock=3)
    assert [call[0][1]["id"] for call in broker.sent("raise")] == [2]
    assert broker.advance(0.75).respond.called


def test_only_a_few_jumps_wait_for_the_file_clock_before_the_first_block(monkeypatch, tmp_path):
    real, ends = SimpleNamespace(now=100.0), []

    def end_moment(_real, _moment, *, is_exact):
        ends.append(is_exact)
        real.now += 0.004 * is_exact

    def jumps(count, length=S, *, is_look=False):
        ends.clear()
        for _ in range(count):
            ages.note_jump(5 * S, 5 * S + length, is_look=is_look)
        return ends

    monkeypatch.setattr(file_ages, "FileTimes", lambda _: SimpleNamespace(end_moment=end_moment))
    monkeypatch.setattr(file_ages, "read_file_clock", lambda: int(real.now * 1e9))
    monkeypatch.setattr(file_ages, "time", mock.Mock(monotonic=lambda: real.now, time_ns=lambda: int(real.now * 1e9)))
    monkeypatch.setattr(file_ages.FileAges, "_mark_start", mock.Mock())
    ages = file_ages.FileAges(str(tmp_path))
    for _ in range(2):
        assert jumps(9) == [True] * 4 + [False]
        real.now += 100
    ages.is_needed = True
    assert jumps(9, is_look=True) == []
    assert jumps(9) == [True] * 9
    assert jumps(9, S - 1) == [False]


@pytest.fixture
def service(broker):
    service = ClockService(broker.router, mock.Mock(), broker.keeper)
    service.held = held = set()
    service.hold, service.release = held.add, held.discard
    return service


def test_holds(broker, service):
    holds = [request("clock.hold", time=START + 5, passive=is_passive) for is_passive in (True, False, True)]
    for hold in holds:
        service.hold_time(hold)
    service.abandoned(holds[2])
    assert list(broker.keeper.auto.planned) == holds[:1]
    service.advance(advance := request(seconds=9))
    assert (broker.run(), bool(broker.keeper.auto.planned)) == (5, False)
    assert [hold.respond.called for hold in holds] == [True, True, False]
    service.hold_time(guard := request("clock.hold", after=START + 1, job_events=-1))
    for hold in holds[:2]:
        service.abandoned(hold)
    service.abandoned(advance)
    service.next(request())
    assert (broker.run(), guard.respond.called) == (5, True)


@pytest.mark.parametrize(
    ("method", "fields"),
    [("advance", {"seconds": -1}), ("advance", {"to": START - 1}), ("mode", {"mode": "x"})]
    + [(method, {"time": start.LAST_DATE + 1}) for method in ("at", "hold_time")],
)
def test_invalid_requests(service, method, fields):
    with pytest.raises(FluxError) as raised:
        getattr(service, method)(request(**fields))
    assert raised.value.errnum == errno.EINVAL


def test_the_limits_of_requests_are_inclusive(broker, service):
    for fields in ({"seconds": 0}, {"to": START}, {"seconds": start.LAST_DATE}):
        service.advance(request(**fields))
    service.next(made := request())
    assert (broker.run(), made.respond.called) == (start.LAST_DATE, True)
    with pytest.raises(Exception, match="lists of process ids"):
        service.look(request(passive=["7"]))


def test_a_client_drives_the_clock_until_it_leaves(broker, service):
    broker.timer(5)
    service.drive(driver := request("clock.drive"))
    service.mode(request(mode="auto"))
    assert (broker.run(), answer_to(driver)["now"]) == (0, START)
    service.abandoned(driver)
    assert broker.run() == 5


def test_a_request_is_sent_at_its_time(broker, service):
    service.at(made := request("clock.at", time=START + 5, topic="job-manager.raise", payload={}))
    for goal, count in ((4, 0), (5, 1)):
        broker.advance(goal)
        assert (broker.router.request.call_count, made in service.held) == (count, not count)


def test_the_end_of_a_block_is_reported(broker, service, block):
    assert service.dismiss(request()) == {"has_jobs": True}
    service.off_clock(request(pids=[2]))
    assert broker.advance(1).error.called


def test_the_service_of_every_rank(broker):
    rank = Broker(Timekeeper)
    service, state = ClockFollowService(rank.router, mock.Mock(), rank.keeper), {"start": START * S, "mode": "auto"}
    service.set(request(moment=S, **state))
    assert rank.run() == 1
    service.settle(made := request(moment=2 * S, **state))
    assert (rank.run(), answer_to(made)) == (2, Report(roots=[], clients=[], ignored=[])._asdict())
    service.changed(request())
    assert rank.sent("changed")


@pytest.mark.parametrize(
    ("mode", "rank", "services"),
    [("shared", 0, [NestedClockService]), ("shared", 1, []), ("auto", 1, []), ("auto", 0, [ClockService])],
)
def test_each_broker_gets_its_kind_of_timekeeper(broker, mode, rank, services):
    broker.router.rank, log = rank, mock.Mock()
    attributes = Attributes({"clock.mode": mode, "rundir": "/no/such/directory"})
    keeper, found = make_timekeeper(broker, broker.router, broker.overlay, attributes, log, Broker().keeper._workload)
    assert list(map(type, found)) == [ClockFollowService, *services]
    # There is no outer clock to join, and no directory for a socket.
    assert keeper.clock.is_running == (services == [NestedClockService])
    assert log.write.called == (services == [ClockService])


def test_one_client_at_a_time_borrows_the_clock(broker, service):
    service.held_for = lambda _: iter(service.held)
    service.borrow(first := request("clock.borrow", mode="auto"))
    assert (broker.keeper.mode, first.respond.called) == ("auto", True)
    with pytest.raises(FluxError, match="another client"):
        service.borrow(request("clock.borrow", mode="manual"))
    service.abandoned(first)
    assert broker.keeper.mode == "manual"


def test_clock_start_is_parsed_and_validated(broker):
    for text, seconds in (("0", 0), ("1970-01-02T00:00", 86400), ("1970-01-02T00:00+01:00", 82800)):
        assert start.make_clock(Attributes({"clock.mode": "auto", "clock.start": text})).time() == seconds
    for mode, text, problem in ((None, "0", "needs"), ("x", "0", "mode=x"), ("auto", str(start.LAST_DATE), "start=")):
        with pytest.raises(ValueError, match=problem):
            start.make_clock(Attributes({"clock.mode": mode, "clock.start": text}))
    invalid = [None, *({"timestamp": each} for each in ("9", 0, start.LAST_DATE))]
    for mode, more, expected in (("manual", [], START), ("shared", [7.5], START), ("manual", [7.5, 3], 8)):
        checkpoints = [*invalid, *({"timestamp": each} for each in more)]
        start.continue_time(broker.clock, Attributes({"clock.mode": mode}), checkpoints)
        assert broker.clock.time() == expected


def test_a_new_time_arrives_without_a_round_of_either_reactor(broker):
    reactor, inner = Reactor(), Broker(nested.NestedTimekeeper)
    outer, inner.keeper._channel = (Channel(reactor, each) for each in socket.socketpair())
    inner.keeper._channel.on_message = inner.keeper._receive
    for seconds in (1, 2):
        outer.send({"start": START * S, "moment": seconds * S, "base": None, "survey": False})
    inner.keeper.read_time()
    outer.close()
    inner.keeper.close()
    reactor.close()
    assert inner.run() == 2


def test_the_socket_is_private_and_closes_on_garbage(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    reactor, requests = Reactor(), []

    def serve(channel, message):
        requests.append(message)
        channel.on_close = reactor.stop

    listener = ClockListener(reactor, "clock", serve)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect("clock")
        client.sendall(b'{"first": 1}\n{"second": 2}\ngarbage\n')
        reactor.call_later(20, lambda: reactor.fail(TimeoutError()))
        reactor.run()
    assert (requests, os.stat("clock").st_mode & 0o077) == ([{"first": 1}], 0)
    listener.close()
    reactor.close()
    assert os.listdir() == []
