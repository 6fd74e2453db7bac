"""``wait_all()`` and ``cancel_all()``."""

from __future__ import annotations

import copy
import os
import pickle
import signal
import time
from datetime import timedelta

import pytest

import pytest_flux


@pytest.mark.slow
def test_wait_for_jobs_that_jobs_submit_and_cancel_the_rest(engine):
    with pytest_flux.start(broker=engine) as flux:
        assert flux.wait_all() == []
        flux.submit("flux submit flux submit false")
        assert [job.status for job in flux.wait_all()] == ["COMPLETED", "COMPLETED", "FAILED"]

        running = flux.submit(["sleep", "1000"])
        running.wait("RUN")
        flux.submit(["true"], dependency=f"afterok:{running}")
        with pytest.raises(
            pytest_flux.JobTimeout, match=r"(?s)2 jobs have not finished within 0.1 s.*its dependency"
        ):
            flux.wait_all(0.1)
        flux.cancel_all("enough")
        assert [job.status for job in flux.jobs[3:]] == ["CANCELED", "CANCELED"]
        assert running.result().exception == ("cancel", 0, "enough")


def test_a_manual_clock_moves_as_far_as_necessary():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        start = flux.clock.now()
        first = flux.submit_mock("2h", time_limit="9h")
        flux.submit_mock("3h", dependency=f"afterok:{first}")
        assert [job.status for job in flux.wait_all()] == ["COMPLETED", "COMPLETED"]
        assert flux.clock.now() - start == timedelta(hours=5)

        flux.submit_mock("1h", urgency="hold")
        with pytest.raises(pytest_flux.JobTimeout, match=r"(?s)1 job has not finished.*urgency is 0"):
            flux.wait_all()


@pytest.mark.system_flux
def test_results_are_known_although_event_logs_lag(system_flux):
    with pytest_flux.start(broker=system_flux) as flux:
        job = flux.submit(["true"], urgency=0)
        job.wait("SCHED")
        flux.rpc("job-manager.set-batch-timeout", {"timeout": 1.0})
        flux.client.jobs.cancel(job)
        assert [job.status for job in flux.wait_all()] == ["CANCELED"]


def test_finished_waitable_jobs_are_not_waited_for(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["true"], flags="waitable")
        assert [job.status for job in flux.wait_all(timeout=30)] == ["COMPLETED"]
        assert flux.wait_all(timeout=0) == [job]
        flux.cancel_all()
        assert flux.client.jobs.wait(job)["success"]


def test_an_endless_chain_of_jobs_times_out(tmp_path):
    (tmp_path / "again").write_text("flux submit sh again")
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit(["sh", "again"], cwd=tmp_path)
        with pytest.raises(pytest_flux.JobTimeout, match=r"within 0\.3 s"):
            flux.wait_all(0.3)
        flux.stop_queue()


@pytest.mark.slow
@pytest.mark.parametrize(
    "wait",
    [
        lambda flux, _: flux.wait_all(0.1),
        lambda _, job: job.wait("RUN", 0.1),
        lambda _, job: job.output(0.1),
    ],
    ids=["wait_all", "state", "output"],
)
def test_waits_end_although_rank_0_does_not_respond(wait):
    with pytest_flux.start(broker="embedded", clock="manual", timeout=100) as flux:
        job = flux.submit_mock("1h", urgency=0)
        pid, started = flux.brokers[0].pid, time.monotonic()
        os.kill(pid, signal.SIGSTOP)
        try:
            with pytest.raises(pytest_flux.JobTimeout, match=r"(?s)within 0\.1 s.*does not respond"):
                wait(flux, job)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert (time.monotonic() - started < 60, flux.client.timeout) == (True, 100)


@pytest.mark.slow
def test_empty_result_can_be_copied():
    with pytest_flux.start(broker="embedded") as flux:
        jobs = flux.wait_all()
        for each in (copy.copy(jobs), copy.deepcopy(jobs), pickle.loads(pickle.dumps(jobs))):
            assert (type(each), each) == (pytest_flux.JobList, [])
