"""With ``clock="auto"``, an idle instance does not spend the faults that are meant for its jobs."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.faults import drain, lose, refuse, slow
from tests.parity.instances import eventually


@pytest.fixture
def flux():
    with pytest_flux.start(broker="embedded", clock="auto", conf={"fake-resources": {"nnodes": 2}}) as flux:
        yield flux


def test_a_fault_waits_for_a_tool_that_starts_slowly(flux):
    flux.faults.add(lose(rank=1, at="30m"))
    assert flux.submit_mock("10m", nodes=2).wait()
    flux.run(["/bin/sleep", "0.2"])
    assert flux.faults.history == []
    assert flux.submit_mock("2h", nodes=2).wait().status == "FAILED"


@pytest.mark.slow
def test_an_idle_clock_reaches_a_fault_in_the_end(flux):
    start = flux.clock.now()
    flux.faults.add(drain(rank=0, at="30m"))
    assert (flux.resources["drain"], flux.clock.now()) == ({}, start)
    flux.run("until flux resource drain | grep -q bad; do /bin/sleep 0.3; done", timeout=60, check=True)
    assert (flux.faults.missed, (flux.clock.now() - start).total_seconds()) == ([], 1800)


def test_a_pending_job_lets_a_fault_end(flux):
    start = flux.clock.now().timestamp()
    flux.faults.add(drain(rank="0-1"))
    flux.run(["/bin/sleep", "0.1"])
    job = flux.submit_mock("1m")
    assert job.wait()
    assert job.info()["t_submit"] < start + 60
    assert job.info()["t_run"] == start + 3600


def test_a_rejected_submission_lets_a_fault_end(flux):
    flux.faults.add(refuse())
    assert "disabled" in flux.run("flux submit true").stderr
    eventually(lambda: len(flux.faults.history) == 2, "the fault has not ended")


def test_a_delayed_response_passes_the_end_of_its_fault(flux):
    flux.faults.add(slow(by="30s", lasts="10s"))
    assert flux.run("flux getattr rank", timeout=60).stdout == "0\n"


def test_advance_still_reaches_the_fault(flux):
    flux.faults.add(drain(rank=0, at="30m", lasts=None))
    flux.clock.advance("30m")
    assert list(flux.resources["drain"]) == ["0"]


def test_a_fault_that_another_timer_has_spent_is_reported(flux, notices):
    flux.faults.add(lose(rank=1, at="30m"))
    flux.run("sleep 2h")
    assert flux.faults.missed == [
        'lose(rank=1, at="30m") had no effect: clock="auto" jumped over it while the instance had no jobs'
    ]
