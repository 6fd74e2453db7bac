"""When the window of a race opens and closes."""

from __future__ import annotations

import errno
import os
import subprocess
import time

import pytest

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.races import clients
from pytest_flux.embedded.broker.races.steps import GROUPS, LOSS, OUTPUT, RELEASE, SCHEDULE, SERVICES, START
from pytest_flux.protocol.message import CONTROL, FLAG_NORESPONSE, FLAG_STREAMING, REQUEST, RESPONSE, Message
from pytest_flux.system.process_table import has_proc
from tests.embedded.pedantic.scripted_broker import CLIENT, OTHER, QUICK, THIRD, ScriptedBroker
from tests.findings.support import avoids, recorded

WATCH = "job-info.eventlog-watch"
LOG = "".join(f'{{"name":"{name}"}}\n' for name in ("submit", "validate", "memo", "memo"))


@pytest.fixture
def broker(monkeypatch):
    return ScriptedBroker(monkeypatch)


def _hold(broker, step):
    """Hold a step of job 1, with nobody waiting."""
    if step == SCHEDULE:
        broker.submit(1)
    else:
        broker.wait(WATCH, id=1)
        broker.hold(step, 1 if step in (START, OUTPUT, RELEASE) else 0)
        broker.held.clear()
        broker.served.clear()
    assert not broker.taken
    assert broker.races.holds_steps


def _visible_events(broker, job_id=1):
    return broker.races.eventlog(Message(REQUEST, "job-info.lookup"), job_id, LOG).count("\n")


@pytest.mark.parametrize(
    ("step", "busy", "paused"),
    [(step, 0.3, 0.06) for step in (SCHEDULE, START, RELEASE, GROUPS)]
    + [(OUTPUT, 0.5, 0.5), (SERVICES, 1, 1), (LOSS, 1, 1)],
)
@pytest.mark.parametrize("pauses", [False, True])
def test_duration(broker, step, busy, paused, pauses):
    _hold(broker, step)
    broker.asleep = {CLIENT} if pauses else set()
    broker.advance((paused if pauses else busy) - 0.01)
    assert not broker.taken
    broker.advance(0.02)
    assert broker.taken == [step]
    assert not broker.races.holds_steps


@pytest.mark.parametrize(
    ("step", "load", "seconds"),
    [(START, 2, 0.3), (START, 6, 0.9), (START, 99, 1.5), (SERVICES, 4, 2), (OUTPUT, 6, 0.5)],
)
def test_duration_on_an_overloaded_machine(broker, step, load, seconds):
    broker.load = load
    _hold(broker, step)
    broker.advance(seconds - 0.01)
    assert not broker.taken
    broker.advance(0.02)
    assert broker.taken == [step]


@pytest.mark.parametrize("topic", [WATCH, "job-manager.wait", "clock.advance"])
def test_a_window_closes_soon_after_all_waiters_are_asleep(broker, topic):
    broker.wait(topic, OTHER)
    broker.wait(WATCH, id=1)
    broker.hold(START, 1)
    broker.asleep = {CLIENT}
    broker.advance(0.2)
    broker.asleep.add(OTHER)
    broker.advance(0.014)
    assert not broker.taken
    broker.advance(0.01)
    assert broker.taken == [START]


def test_a_waiter_that_has_just_sent_a_request_has_not_paused(broker):
    broker.wait(WATCH, id=1)
    broker.hold(START, 1)
    broker.asleep = {CLIENT}
    broker.advance(0.016)
    broker.send("attr.get")
    broker.advance(0.016)
    assert not broker.taken


@pytest.mark.parametrize("topic", ["clock.hold", "clock.stretch", "clock.look"])
def test_our_own_requests_to_the_clock_are_not_a_waiting_client(broker, topic):
    _hold(broker, START)
    broker.wait(topic, OTHER, keep_delays=True)
    broker.asleep = {OTHER}
    broker.advance(0.29)
    assert not broker.taken


@pytest.mark.parametrize(("other", "seconds"), [(None, 0.3), ("clock.look", 0.3), ("clock.advance", 0.02)])
def test_under_a_driver_sleeping_clients_count_only_during_an_advance(broker, other, seconds):
    broker.wait("clock.drive")
    broker.wait(WATCH, id=1)
    if other:
        broker.wait(other, **{"driver": CLIENT} if other == "clock.look" else {})
    broker.hold(START, 1)
    broker.asleep = {CLIENT}
    broker.advance(seconds - 0.01)
    assert not broker.taken
    broker.advance(0.02)
    assert broker.taken == [START]


def test_a_delay_uses_a_tenth_of_the_time_limit(broker):
    broker.wait(WATCH, id=1)
    broker.hold(START, 1, time_limit=1)
    broker.advance(0.09)
    assert not broker.taken
    broker.advance(0.02)
    assert broker.taken == [START]


@pytest.mark.parametrize(
    ("step", "topic", "payload"),
    [
        *((step, "job-info.lookup", {"id": 1}) for step in (SCHEDULE, START, OUTPUT, RELEASE)),
        (START, "job-list.list", {}),
        (START, "job-list.list-id", {"id": 1}),
        (START, "job-info.lookup", {"id": -1}),
        (START, "kvs.lookup", {"key": "job.0000"}),
        (GROUPS, "groups.get", {}),
        (LOSS, "overlay.health", {}),
        (SERVICES, "kvs.lookup", {}),
    ],
)
def test_the_second_look_closes_a_window(broker, step, topic, payload):
    _hold(broker, step)
    broker.send(topic, **payload)
    assert not broker.taken
    assert broker.refused == ([(topic, errno.ENOSYS)] if step == SERVICES else [])
    broker.send(topic, **payload)
    assert broker.taken == [step]


@pytest.mark.parametrize(
    ("topic", "payload"),
    [
        ("job-info.lookup", {"id": 2}),
        ("job-manager.urgency", {"id": 2}),
        ("job-manager.raise", {"id": 1, "flags": FLAG_NORESPONSE}),
        ("job-list.list-id", {"id": 1, "state": 64, "pid": OTHER}),
        ("kvs.lookup", {"key": "other"}),
        ("clock.now", {"pid": OTHER}),
        ("clock.holds", {}),
        ("clock.look", {"keep_delays": True}),
    ],
)
def test_other_requests_leave_a_window_open(broker, topic, payload):
    _hold(broker, RELEASE)
    for _ in range(2):
        broker.send(topic, **payload)
    broker.request(Message(REQUEST, "module.load", routes=[broker.uuid]))
    assert not broker.taken


@pytest.mark.parametrize(
    ("step", "topic", "flags"),
    [
        (SCHEDULE, WATCH, 0),
        (SERVICES, "state-machine.wait", 0),
        (GROUPS, "groups.get", FLAG_STREAMING),
        (START, "clock.advance", 0),
        (START, "clock.look", 0),
        (LOSS, "module.load", 0),
    ],
)
def test_correct_requests_close_a_window(broker, step, topic, flags):
    _hold(broker, step)
    broker.send(topic, flags=flags)
    assert (broker.taken, broker.served) == ([step], [topic])


def test_only_followed_jobs_are_held(broker):
    broker.submit(2)
    broker.hold(RELEASE, 2)
    broker.wait(WATCH, id=3)
    broker.send("job-list.list")
    broker.hold(START, 1)
    assert broker.taken == [RELEASE, SCHEDULE, START]
    broker.hold(START, 2)
    broker.hold(START, 2)
    assert len(broker.taken) == 3
    broker.advance(1.1)
    broker.hold(RELEASE, 2)
    assert broker.taken[3:] == [START, START, RELEASE]


def test_each_change_of_a_group_ends_the_previous_race(broker):
    broker.hold(GROUPS)
    broker.hold(GROUPS)
    assert broker.taken == [GROUPS]


def test_output_is_flushed_when_the_shell_exits(broker):
    _hold(broker, OUTPUT)
    broker.races.flush_output(1)
    assert broker.taken == [OUTPUT]


def test_a_shutdown_is_not_delayed(broker):
    _hold(broker, START)
    broker.races.state_changed("cleanup")
    broker.hold(OUTPUT, 1)
    broker.submit(2)
    broker.races.hide_event(1, "memo")
    assert broker.taken == [START, OUTPUT, SCHEDULE]
    assert _visible_events(broker) == 4


def test_components_reach_the_races_only_in_pedantic_mode(broker, monkeypatch):
    for active in (None, broker.races):
        monkeypatch.setattr(races, "active", active)
        races.delay(OUTPUT, 1, lambda: broker.taken.append(OUTPUT))
        races.hide_event(1, "memo")
        assert (broker.taken, _visible_events(broker)) == ([OUTPUT], 3 if active else 4)


@avoids("race-lost")
def test_a_client_that_polls_has_lost_no_race(broker):
    with recorded() as found:
        broker.submit(1)
        broker.send("job-info.lookup", id=2, keys=["R"])
        broker.send("job-list.list")
        broker.hold(RELEASE, 1)
        broker.send("job-list.list")
    assert broker.races.holds_step(RELEASE, 1)
    assert found == []


@pytest.mark.parametrize("flags", [0, FLAG_STREAMING])
def test_a_list_of_jobs_loses_the_race_even_if_it_is_streamed(broker, flags):
    broker.wait("job-info.eventlog-watch", id=1)
    broker.hold(RELEASE, 1)
    with recorded() as found:
        broker.send("job-list.list", flags=flags)
    assert [each.code for each in found] == ["race-lost"]


# -- catching up


@pytest.mark.parametrize(
    ("step", "topic", "pid", "is_overdue"),
    [
        (SCHEDULE, "job-ingest.submit", CLIENT, True),
        (SCHEDULE, "job-manager.urgency", QUICK, True),
        (SCHEDULE, "job-manager.raise", CLIENT, True),
        (SCHEDULE, "job-manager.kill", QUICK, False),
        (SCHEDULE, "job-list.list", CLIENT, False),
        (SCHEDULE, "job-list.list", OTHER, True),
        (START, "job-manager.raise", CLIENT, False),
        (START, "job-manager.raise", OTHER, True),
        (RELEASE, "job-manager.kill", CLIENT, True),
        (OUTPUT, "job-info.lookup", OTHER, False),
    ],
)
def test_a_request_that_a_delay_would_help_waits_equally_long(broker, step, topic, pid, is_overdue):
    _hold(broker, step)
    broker.advance(0.1)
    broker.send(topic, pid, id=1)
    broker.send("broker.ping", pid)
    broker.send("attr.get", THIRD)
    assert broker.taken == [step] * is_overdue
    broker.advance(0.09)
    assert broker.races.holds_steps
    assert broker.served == (["attr.get"] if is_overdue else [topic, "broker.ping", "attr.get"])
    broker.advance(0.02)
    assert [each for each in broker.served if each != "attr.get"] == [topic, "broker.ping"]


def test_a_job_that_catches_up_is_not_held_again(broker):
    broker.submit(1)
    broker.send("job-info.lookup", id=1)
    broker.advance(0.1)
    broker.send("job-manager.update", id=1)
    broker.wait(WATCH, OTHER, id=1)
    broker.hold(START, 1)
    assert broker.taken == [SCHEDULE, START]


def test_a_stream_of_submissions_neither_waits_nor_starves_others(broker):
    broker.submit(1)
    broker.advance(0.004)
    broker.send("job-ingest.submit")
    assert (broker.taken, broker.served) == ([SCHEDULE], ["job-ingest.submit"])
    broker.advance(0.1)
    broker.send("job-list.list", OTHER)
    broker.submit(3)
    broker.advance(0.101)
    assert broker.served == ["job-list.list"]


# -- outdated answers


def test_a_new_job_has_only_its_first_event(broker):
    broker.submit(1)
    assert (_visible_events(broker), _visible_events(broker, 2)) == (1, 4)
    broker.advance(0.31)
    assert _visible_events(broker) == 4


def test_a_rejected_submission_does_not_hide_the_events_of_the_previous_job(broker):
    broker.submit(1)
    broker.send("job-ingest.submit")
    assert _visible_events(broker) == 4


@pytest.mark.parametrize(
    ("topic", "payload", "visible"),
    [
        (WATCH, {"id": 1, "path": "eventlog"}, 3),
        (WATCH, {"id": 2, "path": "guest.output"}, 3),
        (WATCH, {"id": 1, "path": "guest.output"}, 4),
        ("job-manager.events-journal", {}, 4),
    ],
)
def test_an_event_is_hidden_unless_a_waiter_would_learn_of_it(broker, topic, payload, visible):
    broker.wait(topic, **payload)
    broker.races.hide_event(1, "memo")
    assert _visible_events(broker) == visible


@pytest.mark.parametrize(
    "end",
    [
        lambda broker: broker.send(WATCH, id=1),
        lambda broker: broker.send("job-info.lookup", OTHER, id=1),
        lambda broker: broker.races.hide_event(2, "memo"),
    ],
)
def test_watchers_get_a_hidden_event_when_lookups_do(broker, end):
    broker.send("job-manager.memo", id=1)
    broker.races.hide_event(1, "memo")
    assert not broker.races.holds_watcher(2, pytest.fail)
    assert broker.races.holds_watcher(1, lambda: broker.taken.append(_visible_events(broker)))
    broker.advance(0.1)
    end(broker)
    assert broker.taken == [4]
    assert not broker.races.holds_steps
    assert not broker.races.holds_watcher(1, pytest.fail)


def _is_stale(broker, rank="1", namespace="primary", **options):
    return "rootdir" in broker.send("kvs.lookup", via=[rank], namespace=namespace, **options).json()


@pytest.fixture
def committed(broker):
    """A broker with two children, just after a commit on rank 2."""
    broker.peers = {1: "first", 2: "second"}
    broker.routes = {"1": "first", "2": "second"}
    broker.send("kvs.commit", via=["2"], namespace="primary")
    return broker


def test_only_the_first_lookup_of_another_rank_is_stale(committed):
    assert not any([_is_stale(committed, "2"), _is_stale(committed, "local")])
    assert not any([_is_stale(committed, namespace="other"), _is_stale(committed, rolemask=0)])
    for direction, kind, topic in (("rx", RESPONSE, "a"), ("tx", CONTROL, None), ("tx", REQUEST, "heartbeat.pulse")):
        committed.races.kvs.sent(direction, 1, Message(kind, topic))
    assert [_is_stale(committed), _is_stale(committed)] == [True, False]


@pytest.mark.parametrize(
    "synchronize",
    [
        lambda broker: broker.send("kvs.wait-version", via=["1"]),
        lambda broker: broker.send("kvs.commit", namespace=None),
        lambda broker: broker.races.kvs.sent("tx", 1, Message(REQUEST, "rexec.exec")),
    ],
)
def test_a_rank_that_has_synchronized_is_up_to_date(committed, synchronize):
    synchronize(committed)
    assert not _is_stale(committed)


def test_a_single_broker_keeps_no_old_root(broker):
    broker.rpc = lambda *_: pytest.fail("asked for the root")
    broker.send("kvs.commit", namespace="primary")
    assert broker.served == ["kvs.commit"]


# -- real processes


@pytest.mark.skipif(not has_proc(), reason="needs /proc")
@pytest.mark.parametrize(("then", "pauses"), [("read _", True), ("(while :; do :; done) & read _; kill $!", False)])
def test_a_script_takes_the_place_of_its_command(then, pauses):
    now = [0.0]
    client = clients.LatestClient(lambda: now[0])
    script = f"sh -c 'echo $$; read _' flux job info; echo; {then}"
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as shell:
        client.note_request(int(shell.stdout.readline()))
        assert clients.starts_quickly(client.pid)
        assert not clients.starts_quickly(shell.pid)
        shell.stdin.write(b"\n")
        shell.stdout.readline()
        now[0], deadline = 1.0, time.monotonic() + 60
        while client.has_paused() != pauses:
            assert time.monotonic() < deadline
            now[0] += 1
            os.sched_yield()
        now[0] += 1
        assert client.has_paused() == pauses


def test_a_client_on_another_rank_never_pauses():
    client = clients.LatestClient(iter(range(9)).__next__)
    client.note_request(0)
    assert not client.has_paused()
