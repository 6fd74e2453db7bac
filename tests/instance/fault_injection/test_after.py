"""``after=``: a delay that counts from the start of a job or step."""

from __future__ import annotations

from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux import faults
from pytest_flux.faults import bad_day, drain, hold, kill, lose, preempt, refuse, stop_queue

SITE = {"fake-resources": {"nnodes": 4}, "pytest-flux": {"queue-wait": "7m"}}


@pytest.fixture
def site():
    with pytest_flux.start(broker="embedded", clock="manual", conf=SITE) as flux:
        yield flux


def minutes(jobs):
    return [round(job.runtime / timedelta(minutes=1), 2) for job in jobs]


@pytest.mark.parametrize(
    ("fault", "runtime"),
    [
        (kill(job=1, after="10m"), 10),
        (lose(job="solver", after="10m"), 10),
        (lose(rank="0-3", after_job=1, after="10m"), 10),
        (preempt(job=1, after="10m", at="12m"), 10),
        (preempt(job=1, after="10m", at="27m"), 20),
        (kill(job=1, after=0), 0),
    ],
    ids=repr,
)
def test_delay_counts_from_the_start(site, fault, runtime):
    site.faults.add(fault)
    site.submit_mock("1h", name="solver")
    assert (minutes(site.wait_all()), site.faults.missed) == ([runtime], [])


def test_job_counts_before_after_job(site):
    site.faults.add(kill(job=2, after_job=1, after="10m"))
    site.submit_mock("30m", nodes=4, exclusive=True)
    site.submit_mock("1h")
    assert minutes(site.wait_all()) == [30, 10]


def test_job_may_have_started_before_the_fault_is_added(site):
    job = site.submit_mock("1h")
    site.clock.advance("11m")
    site.faults.add(kill(job=job, after="10m"))
    assert minutes(site.wait_all()) == [10]


def test_condition_must_hold_too(site):
    site.faults.add(kill(job=1, after="10m", when=lambda flux: flux.jobs[1:] and flux.jobs[1].state == "INACTIVE"))
    site.submit_mock("1h")
    site.submit_mock("20m")
    assert minutes(site.wait_all()) == [20, 20]


@pytest.mark.parametrize("job", [1, "solver"])
def test_fault_is_missed_if_its_job_ends_first(site, notices, job):
    site.faults.add(fault := kill(job=job, after="10m"))
    site.submit_mock("5m", name="solver")
    site.submit_mock("1h", name="solver")
    assert minutes(site.wait_all()) == [5, 60]
    site.stop()
    assert notices == [f"{fault!r} never happened: the job had already finished"]


def test_after_job_may_have_finished(site):
    site.faults.add(lose(rank="0-3", after_job="mesh", after="10m"))
    site.submit_mock("1m", name="mesh")
    site.submit_mock("1h")
    assert minutes(site.wait_all()) == [1, 10]


def test_equal_faults_hit_successive_jobs(site):
    site.faults.add(kill(job="solver", after="10m"), kill(job="solver", after="10m"))
    for _ in range(3):
        site.submit_mock("1h", name="solver", nodes=4, exclusive=True)
    assert minutes(site.wait_all()) == [10, 10, 60]


@pytest.mark.slow
def test_delay_continues_after_a_restart(flux_instance_factory, tmp_path):
    flux = flux_instance_factory(broker="embedded", clock="manual", statedir=tmp_path)
    flux.faults.add(refuse(after_job=1, after="10m", lasts=None))
    flux.submit_mock("1m")
    flux.clock.advance("6m")
    flux.stop()
    flux.start()
    flux.clock.advance("3m")
    assert flux.faults.history == []
    flux.clock.advance("61s")
    assert len(flux.faults.history) == 1


@pytest.mark.slow
def test_real_time(engine):
    with pytest_flux.start(broker=engine, cores=2) as flux:
        flux.faults.add(kill(job="sleep", after="0.5s"), kill(job=2, step=2, after="0.5s"))
        job = flux.submit(["sleep", "600"])
        flux.run("flux alloc -n1 sh -c 'flux run true; flux run sleep 600'")
        for each in (job, flux.wait_job(2).jobs[1]):
            assert each.wait().status == "FAILED"
            assert each.runtime >= timedelta(seconds=0.5)


@pytest.mark.parametrize(
    ("kind", "keywords", "words"),
    [
        (stop_queue, {}, "add after_job="),
        (drain, {"rank": 1, "at": "1m"}, "add after_job="),
        (hold, {"job": 1}, "too late to hold it"),
        (hold, {"job": 2, "after_job": 1}, "too late to hold it"),
    ],
)
def test_delay_needs_a_start(kind, keywords, words):
    with pytest.raises(TypeError, match=rf"^{kind.__name__}\(after='5m'\): .*{words}"):
        kind(after="5m", **keywords)


def test_invalid_delay():
    with pytest.raises(ValueError, match="invalid duration -1"):
        kill(job=1, after=-1)


def test_printed_day_is_code():
    day = bad_day(lose(job=1, step="solver", node=0, after=timedelta(minutes=5)), refuse(after_job=2, after=0))
    copy = eval(repr(day), vars(faults))
    assert copy.faults == day.faults
    assert 'after="5m"' in repr(day)
