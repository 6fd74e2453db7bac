"""Tests as a user of release 0.4.0 wrote them. They pass on that release, and must keep passing unedited."""

import time

import pytest

from pytest_flux import JobFailed
from pytest_flux.faults import outage

pytestmark = pytest.mark.flux(broker="embedded", findings="error:rejected-submission")


@pytest.mark.flux(findings="ignore:rejected-submission")
def test_a_marker_allows_a_rejection(flux_instance):
    assert flux_instance.run("flux submit --queue=missing true").returncode == 1


def test_a_strict_check_names_the_line(flux_instance, tmp_path):
    flux_instance.run("flux batch -n1", input="#!/bin/bash\ncp missing.dat copy\ntrue\n", cwd=tmp_path, check=True)
    [batch] = flux_instance.wait_all()
    batch.check(strict=False)
    batch.check(strict=True, ignore="missing.dat")
    with pytest.raises(JobFailed, match="line 2"):
        batch.check(strict=True)


@pytest.mark.needs("bubblewrap")
def test_a_job_changes_only_a_copy(flux_instance_factory, tmp_path):
    (tmp_path / "data").write_text("old\n")
    flux = flux_instance_factory(sandbox_copy=tmp_path)
    flux.submit("echo new >>data", cwd=tmp_path).check()
    assert flux.path(tmp_path / "data").read_text() == "old\nnew\n"
    assert (tmp_path / "data").read_text() == "old\n"


@pytest.mark.flux(clock="manual")
def test_an_outage_ends(flux_instance):
    flux_instance.faults.add(outage(lasts="5m"))
    assert flux_instance.run("flux jobs").returncode == 1
    flux_instance.clock.advance("6m")
    assert flux_instance.run("flux jobs").returncode == 0


@pytest.mark.flux(clock="manual")
def test_a_polling_loop_is_stretched(flux_instance):
    job, polls = flux_instance.submit_mock("2h"), 0
    with flux_instance.clock.follow(stretch="5s"):
        while job.status != "COMPLETED":
            polls += 1
            time.sleep(1)
    assert polls <= 300
