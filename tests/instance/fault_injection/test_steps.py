"""Faults with ``step=``."""

from __future__ import annotations

from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux.faults import kill, preempt, time_out
from pytest_flux.plugin.features.causes.stand_ins import find_bypassed

pytestmark = pytest.mark.slow


def batch(flux, script):
    done = flux.run("flux batch -n1 --output=none", input=f"#!/bin/sh\n{script}\n", check=True)
    return flux.job(done.stdout.strip())


def statuses(job):
    return [step.status for step in job.jobs]


@pytest.fixture
def site():
    with pytest_flux.start(broker="embedded", clock="manual", cores=4) as flux:
        flux.program("setup", takes="1m")
        flux.program("solver", takes="1h")
        yield flux


@pytest.mark.parametrize(("kind", "status"), [(kill, "FAILED"), (preempt, "FAILED"), (time_out, "TIMEOUT")])
def test_fault_ends_only_the_step(engine, kind, status):
    with pytest_flux.start(broker=engine) as flux:
        flux.faults.add(kind(step="sleep"))
        job = batch(flux, "flux run true; flux run sleep 600 || flux run true")
        assert job.wait().status == "COMPLETED"
        assert statuses(job) == ["COMPLETED", status, "COMPLETED"]
        assert flux.faults.missed == []


def test_step_that_dies_before_its_stand_in_reports_is_no_bypass(engine):
    with pytest_flux.start(broker=engine) as flux:
        flux.program("solver", takes="10m")
        flux.faults.add(kill(step="solver"))
        job = batch(flux, "flux run solver")
        job.wait()
        assert (statuses(job), list(find_bypassed(flux))) == (["FAILED"], [])


@pytest.mark.parametrize("step", ["solver", 2])
def test_fault_happens_at_its_time(site, step):
    site.faults.add(kill(step=step, at="6m"))
    job = batch(site, "flux run setup; flux run solver || flux run solver")
    site.wait_all()
    assert statuses(job) == ["COMPLETED", "FAILED", "COMPLETED"]
    assert abs(job.jobs[1].runtime - timedelta(minutes=5)) < timedelta(seconds=10)


def test_fault_happens_while_the_clock_stands_still(site):
    site.faults.add(kill(step="solver"), kill(step="solver"))
    job = batch(site, "flux run solver; flux run solver")
    job.wait()
    assert statuses(job) == ["FAILED", "FAILED"]


def test_job_limits_the_search(site):
    site.faults.add(kill(job=2, step="solver", at="5m"), preempt(job=3, step=1, at="5m"))
    for _ in range(3):
        batch(site, "flux run solver")
    assert [statuses(job) for job in site.wait_all()] == [["COMPLETED"], ["FAILED"], ["FAILED"]]


def test_positions_count_the_steps_of_finished_jobs(site):
    batch(site, "flux run true").wait()
    site.faults.add(kill(step=2, at="5m"))
    job = batch(site, "flux run solver; flux run solver")
    site.wait_all()
    assert statuses(job) == ["FAILED", "COMPLETED"]


def test_name_finds_the_step_of_a_step(site):
    site.faults.add(kill(step="solver", at="5m"))
    job = batch(site, "flux alloc -n1 flux run solver")
    site.wait_all()
    assert statuses(job.jobs[0]) == ["FAILED"]


def test_job_object_selects_its_own_step(site):
    first, second = (batch(site, "flux run solver") for _ in range(2))
    site.clock.advance("1m")
    [step] = second.jobs
    with pytest.raises(ValueError, match="pass it as job="):
        kill(step=first)
    with pytest_flux.start(broker="embedded") as other, pytest.raises(ValueError, match="another instance"):
        other.faults.add(kill(step=step))
    site.faults.add(time_out(step=step))
    assert [statuses(job) for job in site.wait_all()] == [["COMPLETED"], ["TIMEOUT"]]


def test_step_does_not_select_an_outer_job(site, notices):
    site.faults.add(kill(step="solver"))
    site.submit(["solver"])
    batch(site, "flux run setup")
    assert [job.status for job in site.wait_all()] == ["COMPLETED", "COMPLETED"]
    site.stop()
    assert notices == ["kill(step=\"solver\", signal=9) never happened: there was no step 'solver' to hit"]


@pytest.mark.parametrize("keywords", [{}, {"step": 0}, {"step": ""}, {"step": 1.5}, {"job": 0, "step": 1}], ids=repr)
def test_invalid_selection(keywords):
    with pytest.raises((TypeError, ValueError), match=r"kill\(.*\): expected"):
        kill(**keywords)
