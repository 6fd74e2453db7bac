"""``wait_job()``, of an instance and of a job."""

from __future__ import annotations

import asyncio
import subprocess
import time
from contextlib import nullcontext

import pytest

import pytest_flux
from pytest_flux import AsyncFluxInstance, JobLookupError, JobTimeout
from pytest_flux.client.connection import Connection
from tests.findings.support import recorded

pytestmark = pytest.mark.slow


@pytest.fixture
def flux(engine):
    with pytest_flux.start(broker=engine, cores=4) as instance:
        yield instance


def batch(flux, script):
    done = flux.run("flux batch -n1 --output=none", input=f"#!/bin/sh\n{script}\n", check=True)
    return flux.job(done.stdout.strip())


def test_job_of_a_background_program(flux):
    script = "flux run true; flux run --job-name=solve true"
    with subprocess.Popen(script, shell=True, env=flux.env):
        job = flux.wait_job("solve")
    assert (job.name, flux.wait_job(2), flux.wait_job(1).name) == ("solve", job, "true")


def test_name_prefers_the_oldest_unfinished_job(flux):
    first, second, third = (flux.submit(["true"], urgency=0) for _ in range(3))
    first.cancel()
    assert flux.wait_job("true") == second
    flux.cancel_all()
    assert flux.wait_job("true", timeout=0) == third


def test_timeout_lists_the_jobs(flux):
    with pytest.raises(JobTimeout, match="job 1 has not been submitted within 0 s; no job has been submitted"):
        flux.wait_job(1, timeout=0)
    job = flux.submit(["true"], name="mesh")
    with pytest.raises(JobTimeout, match=rf"(?s)'solve'.*1: mesh \({job}\)"):
        flux.wait_job("solve", timeout=0.1)


def test_steps(flux):
    job = batch(flux, "flux run true; flux run sleep 600")
    step = job.wait_job("sleep")
    assert job.wait_job(2) == step
    with pytest.raises(JobTimeout, match=r"(?s)step 3.*1: true.*2: sleep"):
        job.wait_job(3, timeout=0.1)
    step.cancel()
    with pytest.raises(JobLookupError, match=r"(?s)without a step 3.*2: sleep"):
        job.wait_job(3)
    assert job.wait_job(1).status == "COMPLETED"
    with pytest.raises(JobLookupError, match="without starting an instance"):
        flux.submit(["true"]).wait_job(1)


@pytest.mark.parametrize("job", [0, -1, "", None, 1.0, True], ids=repr)
def test_invalid_selection(job):
    with pytest_flux.start(broker="embedded") as flux, pytest.raises((TypeError, ValueError), match=r"wait_job\("):
        flux.wait_job(job)


def test_wait_moves_a_clock_that_the_test_follows():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        job = batch(flux, "sleep 3600; flux run true")
        with pytest.raises(JobTimeout, match="clock"):
            job.wait_job(1, timeout=1)
        with flux.clock.follow():
            begin = time.time()
            assert job.wait_job(1).name == "true"
            assert time.time() - begin > 3000


def test_async_twins():
    async def scenario(flux):
        with pytest.raises(JobTimeout, match=r"within 0\.1 s"):
            await flux.wait_job(1, timeout=0.1)
        job, _ = await asyncio.gather(flux.wait_job(1), flux.call(lambda each: batch(each, "flux run true")))
        step = await job.wait_job("true")
        assert (await step.wait()).status == "COMPLETED"
        flux.close()

    with pytest_flux.start(broker="embedded") as instance:
        asyncio.run(scenario(AsyncFluxInstance(instance)))


@pytest.mark.parametrize("is_step", [False, True], ids=["job", "step"])
def test_requests_do_not_grow_with_the_jobs(monkeypatch, is_step):
    def topics_with(jobs):
        for _ in range(jobs):
            flux.run("flux submit --urgency=0 --cc=1-2 --job-name=case{cc} true", check=True)
        owner.wait_job("case2")
        with monkeypatch.context() as patch:
            patch.setattr(Connection, "rpc", record)
            topics.clear()
            assert owner.wait_job("case2") == owner.wait_job(2)
        return list(topics)

    def record(connection, topic, *arguments, **keywords):
        topics.append(topic)
        return rpc(connection, topic, *arguments, **keywords)

    topics, rpc = [], Connection.rpc
    with pytest_flux.start(broker="embedded") as flux, flux.allocation() if is_step else nullcontext(flux) as owner:
        few = topics_with(2)
        assert topics_with(3) == few
    assert few
    assert "job-manager.events-journal" not in few


def test_name_follows_later_jobs():
    with pytest_flux.start(broker="embedded") as flux:
        for _ in range(2):
            job = flux.submit(["true"], urgency=0)
            assert flux.wait_job("true") == job
            job.cancel()
            assert flux.wait_job("true") == flux.wait_job(str(job)) == job


def test_restart_gives_an_id_another_name(flux_instance_factory):
    flux = flux_instance_factory(broker="embedded", clock="manual")
    for name in ("before", "after"):
        job = flux.submit_mock("1m", name=name)
        assert flux.wait_job(name, timeout=0) == job
        flux.stop()
        flux.start()


def test_lookups_of_a_wait_lose_no_race():
    site = {"fake-resources": {"nnodes": 2}, "pytest-flux": {"epilog": "20s"}}
    with (
        pytest_flux.start(broker="embedded", clock="manual", pedantic=True, conf=site) as flux,
        recorded() as found,
        flux.clock.follow(),
        flux.allocation(nodes=1, time_limit="10m") as job,
        pytest.raises(JobLookupError),
    ):
        job.wait_job(1)
    assert "race-lost" not in [finding.code for finding in found]
