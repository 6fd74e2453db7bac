"""Tests as a user of release 0.2.0 wrote them. They pass on that release, and must keep passing unedited."""

import subprocess
import time

import pytest

from pytest_flux import JobFailed

pytestmark = pytest.mark.flux(broker="embedded", stall_timeout="2m")


def test_a_test_can_start_another_instance(flux_instance):
    other = flux_instance(size=2, broker="embedded")
    assert (flux_instance.size, other.size) == (1, 2)
    assert other.uri != flux_instance.uri


def test_a_stand_in_replaces_a_path(flux_instance, tmp_path):
    solver = flux_instance.program("./solver", stdout="converged")
    assert flux_instance.run("flux run ./solver input.dat", cwd=tmp_path).stdout == "converged"
    assert solver.calls[0].argv[1:] == ["input.dat"]


def test_check_finds_a_failed_step(flux_instance, tmp_path):
    flux_instance.run("flux batch -n1", input="#!/bin/sh\nflux run false\ntrue\n", cwd=tmp_path, check=True)
    [batch] = flux_instance.wait_all()
    assert batch.status == "COMPLETED"
    with pytest.raises(JobFailed, match="exit code 1"):
        batch.check()


@pytest.mark.flux(conf={"policy": {"limits": {"duration": "1h"}}})
def test_a_rejected_submission_is_listed(flux_instance):
    assert flux_instance.run("flux submit -t2h true").returncode == 1
    [rejection] = flux_instance.rejections
    assert "exceeds policy limit of 1h" in rejection.reason


@pytest.mark.flux(clock="manual", conf={"fake-resources": {"nnodes": 4}})
def test_the_test_wakes_before_stand_ins_that_end_at_the_same_instant(flux_instance):
    flux_instance.program("solver", takes="1h")
    with flux_instance.environ(), flux_instance.clock.follow():
        subprocess.run(["flux", "submit", "--cc=1-4", "-N1", "solver"], check=True)
        time.sleep(3600)
        assert [job.status for job in flux_instance.jobs] == ["RUN"] * 4
        time.sleep(1)
        assert [job.status for job in flux_instance.jobs] == ["COMPLETED"] * 4
