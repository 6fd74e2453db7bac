"""The methods of Job return only once their effect is visible, on every engine."""

import contextlib
import signal
import time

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


@pytest.mark.slow
@pytest.mark.parametrize("pedantic", [False, True])
def test_kill_directly_after_the_submission(engine, pedantic):
    with pytest_flux.start(2, broker=engine, pedantic=pedantic) as flux:
        for _ in range(ROUNDS):
            job = flux.submit(["sleep", "1000"], nodes=2)
            job.kill(9)
            assert job.wait().returncode == 137


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["resources", "dependency", "begin-time", "queue", "drain", "head"])
def test_kill_does_not_wait_for_anything_else(engine, obstacle, monkeypatch):
    monkeypatch.setattr(job_sync, "GRACE", 600)
    clock = "manual" if engine == "embedded" else None
    with pytest_flux.start(broker=engine, cores=2, clock=clock, timeout=600) as flux:
        first = flux.submit_mock("1h", tasks=2 if obstacle == "resources" else 1)
        options = {"dependency": f"--dependency=afterok:{first}", "begin-time": "--begin-time=+1h"}.get(obstacle, "")
        setup = {"queue": "queue stop", "drain": "resource drain 0", "head": "submit -n2 true"}.get(obstacle)
        first.wait("RUN")
        if setup:
            flux.run(f"flux {setup}", check=True)
        job = flux.job(flux.run(f"flux submit {options} sleep 1000", check=True).stdout.strip())
        before, started = flux.clock.now() if clock else None, time.monotonic()
        # While this process follows the clock, its waits move it.
        following = flux.clock.follow() if clock else contextlib.nullcontext()
        with following, pytest.raises(pytest_flux.FluxError, match="not running"):
            job.kill()
        assert time.monotonic() - started < 60
        assert (flux.clock.now() if clock else None) == before


@pytest.mark.slow
def test_kill_directly_after_the_submission_of_two_jobs(engine):
    with pytest_flux.start(broker=engine, cores=3) as flux:
        for _ in range(ROUNDS):
            jobs = [flux.submit(["sleep", "1000"], tasks=tasks) for tasks in (2, 1)]
            for job in reversed(jobs):
                job.kill(9)
            assert [job.wait().returncode for job in jobs] == [137, 137]


@pytest.mark.slow
def test_kill_waits_for_backfill():
    with pytest_flux.start(broker="embedded", cores=2, conf={"sched-simple": {"queue-policy": "easy"}}) as flux:
        flux.submit_mock("1h", time_limit="2h").wait("RUN")
        flux.submit_mock("1h", tasks=2)
        for _ in range(ROUNDS):
            job = flux.submit(["sleep", "1000"], time_limit="10m")
            job.kill(9)
            assert job.wait().returncode == 137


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
