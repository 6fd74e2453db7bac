"""A job's result cannot be misread, and every timeout accepts a duration."""

from __future__ import annotations

import pickle
from datetime import timedelta

import pytest

import pytest_flux


@pytest.fixture(scope="module")
def flux():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def test_truth_and_comparisons(flux):
    good, bad = flux.submit(["true"]).wait(), flux.submit(["false"]).wait()
    assert (bool(good), bool(bad)) == (True, False)
    values = 0, 1, "COMPLETED", "FAILED", "failed", "TIMEOUT", True, False, good.result, bad.result
    assert [good == value for value in values] == [1, 0, 1, 0, 0, 0, 1, 0, 1, 0]
    assert [bad == value for value in values] == [0, 1, 0, 1, 1, 0, 0, 1, 0, 1]
    assert [bad != value for value in values] == [1, 0, 1, 0, 0, 1, 1, 0, 1, 0]
    assert {good, bad} == {0, 1}


def test_job_failed_can_be_pickled(flux):
    with pytest.raises(pytest_flux.JobFailed) as caught:
        flux.submit("exit 3").wait().check()
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (str(copy), copy.result.returncode) == (str(caught.value), 3)


def test_zero_timeout(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["echo", "hi"])
        job.wait()
        assert job.wait(timeout=0) == 0
        assert job.output(timeout=0).stdout == b"hi\n"
        assert job.wait_event("finish", timeout=0)["context"] == {"status": 0}
        with pytest.raises(pytest_flux.JobLookupError):
            job.wait("FAILED", timeout=0)
        running = flux.submit(["sleep", "inf"])
        running.wait("RUN", timeout="1m")
        running.wait("RUN", timeout=0)
        for wait in running.wait, running.output:
            with pytest.raises(pytest_flux.JobTimeout):
                wait(timeout=0)


@pytest.mark.parametrize("timeout", ["10ms", timedelta(milliseconds=10)], ids=["string", "timedelta"])
def test_timeouts_accept_durations(flux, timeout):
    job = flux.submit(["true"], urgency=0)
    with flux.events("nothing") as events:
        for wait in (
            lambda: job.wait(timeout=timeout),
            lambda: job.output(timeout),
            lambda: job.wait_event("start", timeout),
            lambda: events.next(timeout),
            lambda: flux.kvs.wait_create("nothing", timeout),
            lambda: flux.client.jobs.result(job, timeout),
            lambda: flux.client.event_recv(timeout),
            lambda: flux.wait_status("lost", timeout=timeout),
            lambda: flux.brokers[0].wait(timeout),
        ):
            with pytest.raises(TimeoutError, match=r"0\.01 s"):
                wait()
    with pytest.raises(pytest_flux.ProgramTimeout):
        flux.run(["sleep", "inf"], timeout=timeout)
    assert pytest_flux.Settings(timeout=timeout, exit_timeout=timeout).timeout == 0.01


@pytest.mark.slow
@pytest.mark.parametrize("timeout", ["soon", "", "s", [1]])
def test_invalid_timeouts(flux, timeout):
    with pytest.raises((TypeError, ValueError), match=r"invalid timeout .*: expected seconds, a duration"):
        flux.submit(["true"]).wait(timeout=timeout)
