"""The methods of Job return only once their effect is visible, on every engine."""

import signal

import pytest

import pytest_flux
from pytest_flux.instance import job_sync

ROUNDS = 5


@pytest.fixture
def flux(engine):
    with pytest_flux.start(broker=engine) as instance:
        yield instance


@pytest.mark.slow
def test_signal_after_run_reaches_the_tasks(flux):
    for send in (lambda job: job.kill("TERM"), lambda job: flux.client.jobs.kill(job, "TERM")):
        for _ in range(ROUNDS):
            job = flux.submit(["sleep", "30"])
            job.wait("RUN")
            send(job)
            assert job.wait() == 128 + signal.SIGTERM


@pytest.mark.slow
def test_kill_waits_for_the_tasks(flux):
    for _ in range(ROUNDS):
        job = flux.submit(["sleep", "30"])
        job.wait_event("alloc")
        job.kill()
        assert job.wait() == 128 + signal.SIGTERM


def test_states_follow_the_calls(flux):
    for _ in range(ROUNDS):
        held = flux.submit(["true"], urgency=0)
        assert held.state != "NEW"
        with pytest.raises(pytest_flux.FluxError, match="not running"):
            held.kill()
        held.cancel()
        assert held.status == "CANCELED"

        running = flux.submit_mock("1h")
        running.wait("RUN")
        assert running.info()["state"] == "RUN"
        running.cancel()
        assert running.status == "CANCELED"
        assert running.info()["result"] == "CANCELED"


def test_cancel_leaves_a_job_that_ignores_sigterm_in_cleanup(engine, monkeypatch, tmp_path):
    monkeypatch.setattr(job_sync, "GRACE", 0.1)
    (tmp_path / "job.sh").write_text("trap '' TERM; flux event pub ready; exec sleep 1000")
    with pytest_flux.start(broker=engine, conf={"exec": {"kill-timeout": "1h"}}) as flux:
        with flux.events("ready") as events:
            job = flux.submit(["sh", tmp_path / "job.sh"])
            events.next()
        job.cancel()
        assert job.state == "CLEANUP"
        job.kill("KILL")
        assert job.wait().status == "CANCELED"


def test_mock_jobs_have_no_tasks_to_wait_for():
    with pytest_flux.start(broker="embedded", conf={"exec": {"mock": "1h"}}, timeout=20) as flux:
        job = flux.submit(["true"])
        job.wait_event("start")
        job.kill()
        assert job.wait() == 128 + signal.SIGTERM
