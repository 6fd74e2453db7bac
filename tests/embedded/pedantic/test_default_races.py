"""Who does not lose the default races, and when they end. ``test_races`` shows that the requester loses them."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux import Flux
from pytest_flux.client.job_follow import OUTPUT
from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.broker.races import requester_windows
from pytest_flux.embedded.broker.races.default_tracker import DefaultRaces
from pytest_flux.embedded.broker.races.steps import LOSS, RELEASE, SCHEDULE, SERVICES, START
from pytest_flux.protocol.job_state import FLAG_WAITABLE
from tests.embedded.pedantic.scripted_broker import CLIENT, OTHER, ScriptedBroker

FIXTURE = 0
instance = pytest_flux.flux_instance(broker="embedded", scope="module")


@pytest.fixture
def broker(monkeypatch):
    broker = ScriptedBroker(monkeypatch)
    monkeypatch.setattr(requester_windows, "is_runnable", lambda pid: pid not in broker.asleep)
    broker.call_soon = lambda callback: broker.call_later(0, callback)
    broker.races = DefaultRaces(broker, broker, lambda: broker.held, lambda message: int(message.routes[0]))
    broker.races.state_changed("run")
    return broker


def test_a_race_ends_as_soon_as_the_requester_sleeps(broker):
    broker.submit(1)
    broker.advance(0.02)
    assert broker.taken == []
    broker.asleep.add(CLIENT)
    broker.advance(0.002)
    assert broker.taken == [SCHEDULE]


def test_a_busy_requester_delays_a_step_no_longer_than_flux_core(broker):
    broker.submit(1)
    broker.advance(0.06)
    assert broker.taken == [SCHEDULE]


@pytest.mark.parametrize(
    ("topic", "sender", "is_lost"),
    [
        ("job-info.lookup", CLIENT, True),
        ("job-info.lookup", OTHER, False),
        ("job-info.lookup", FIXTURE, False),
        ("job-manager.queue-start", CLIENT, False),
        ("job-manager.raise", CLIENT, False),
    ],
)
def test_only_a_racy_request_of_the_requester_finds_the_step_held(broker, topic, sender, is_lost):
    broker.submit(1)
    broker.send(topic, sender, id=1)
    assert (broker.taken == []) == is_lost


@pytest.mark.parametrize(("watcher", "is_held"), [(CLIENT, True), (OTHER, False), (FIXTURE, False)])
def test_a_start_is_held_only_if_the_requester_follows_the_job(broker, watcher, is_held):
    broker.submit(1)
    broker.wait("job-info.eventlog-watch", watcher, id=1, path="eventlog")
    broker.hold(START, 1)
    assert (START not in broker.taken) == is_held


def test_the_slow_and_rare_races_are_off(broker):
    broker.submit(1)
    broker.hold(RELEASE, 1)
    broker.hold(SERVICES)
    broker.hold(LOSS)
    assert broker.taken == [RELEASE, SERVICES, LOSS]


def test_the_fixture_does_not_race(instance):
    with Flux(instance.uri) as own:
        job = instance.submit(["true"], urgency=0)
        assert own.jobs.so_far(job.id).state == "SCHED"
        job.cancel()
        job = own.jobs.submit(from_command(["true"]), urgency=0)
        assert instance.client.jobs.so_far(job).state == "SCHED"
        instance.cancel_all()


def test_output_that_anybody_has_seen_is_stored(instance):
    with Flux(instance.uri) as own:
        job = own.jobs.submit(from_command(["sh", "-c", "echo hello; exec sleep inf"]))
        instance.client.jobs.wait_event(job, "data", OUTPUT)
        assert "hello" in own.jobs.lookup(job, OUTPUT)[OUTPUT]
        instance.cancel_all()


@pytest.mark.slow
def test_separate_commands_win(instance):
    script = """
        id=$(flux submit --urgency=0 true); flux cancel $id; flux job eventlog $id | grep -q exception
        id=$(flux submit true); flux job info $id R; flux job status $id
    """
    for _ in range(3):
        instance.run(["sh", "-ec", script], check=True)


@pytest.mark.slow
def test_a_job_is_scheduled_before_the_instance_stops(tmp_path):
    """The requester is still busy when the initial program ends. A job left pending would run after a restart."""
    program = """if True:
        import os, signal
        from pytest_flux import Flux
        from pytest_flux.client.jobspec import from_command
        with Flux() as flux:
            flux.jobs.submit(from_command(["sleep", "inf"]))
            os.kill(os.getppid(), signal.SIGKILL)
            while os.path.exists(os.environ["FLUX_URI"].removeprefix("local://")):
                pass
    """
    # The broker is a fork of flux-start. Its window must not expire on a loaded machine.
    launcher = f"""if True:
        import runpy, {requester_windows.__name__} as windows
        windows.PAUSE = 60.0
        runpy.run_module("pytest_flux", run_name="__main__")
    """
    start = [sys.executable, "-c", launcher, "--broker=embedded", "-s1", f"-Sstatedir={tmp_path}"]
    subprocess.run([*start, "sh", "-c", '"$@" & wait', "sh", sys.executable, "-c", program], timeout=60, check=False)
    with pytest_flux.start(broker="embedded", recovery=tmp_path) as recovered:
        assert recovered.run("flux jobs -ano {status}", check=True).stdout == "CANCELED\n"


@pytest.mark.slow
def test_a_nested_instance_has_no_races(instance):
    program = """if True:
        from pytest_flux import Flux
        from pytest_flux.client.jobspec import from_command
        with Flux() as flux:
            jobs = [flux.jobs.so_far(flux.jobs.submit(from_command(["true"]), urgency=0)) for _ in range(5)]
        print("NEW" in [job.state for job in jobs])
    """
    command = [sys.executable, "-c", program]
    assert instance.run(["flux", "alloc", "-n1", *command], check=True).stdout == "False\n"
    if os.path.exists("/proc/self"):
        assert instance.run(command, check=True).stdout == "True\n"
        instance.cancel_all()


@pytest.mark.parametrize("is_pedantic", [False, True])
@pytest.mark.parametrize("reason", ["watched", "epilog"])
@pytest.mark.slow
def test_finish_stays_in_the_eventlog_if_flux_core_has_committed_it(reason, is_pedantic):
    epilog = {"plugins": [{"load": "perilog.so"}], "epilog": {"command": ["true"]}}
    conf = {"job-manager": epilog} if reason == "epilog" else {}
    with pytest_flux.start(broker="embedded", conf=conf, pedantic=is_pedantic) as own, Flux(own.uri) as flux:
        job = flux.jobs.submit(from_command(["true"]), flags=FLAG_WAITABLE)
        waiting = flux.rpc("job-manager.wait", {"id": job})
        if reason == "watched":
            flux.jobs.wait_event(job, "finish")
        waiting.get()
        assert '"finish"' in flux.jobs.lookup(job, "eventlog")["eventlog"]
