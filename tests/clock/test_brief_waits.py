"""With clock="auto", a brief wait for one job does not take another job to its time limit."""

from __future__ import annotations

import asyncio
import subprocess

import pytest

from pytest_flux import AsyncFluxInstance, JobTimeout, flux_instance

pytestmark = pytest.mark.slow

flux = flux_instance(broker="embedded", clock="auto")


@pytest.fixture
def blocker(flux):
    job = flux.submit(["sleep", "inf"], time_limit="1h", nodes=1, exclusive=True, name="blocker")
    job.wait("RUN")
    return job


async def wait_in_a_loop(flux):
    instance = AsyncFluxInstance(flux)
    try:
        await (await instance.submit(["true"])).wait(timeout=3)
    finally:
        instance.close()


@pytest.mark.parametrize(
    "wait",
    [
        lambda flux: flux.submit(["true"]).wait(timeout=3),
        lambda flux: flux.run("flux run true", timeout=3),
        lambda flux: asyncio.run(wait_in_a_loop(flux)),
    ],
    ids=["job", "run", "async"],
)
@pytest.mark.heavy
def test_a_brief_wait_times_out(flux, blocker, wait):
    with pytest.raises((JobTimeout, subprocess.TimeoutExpired)):
        wait(flux)
    assert blocker.state == "RUN"


def test_a_long_wait_outlasts_the_blocker(flux, blocker):
    assert (flux.submit(["true"]).wait(timeout=50).status, blocker.status) == ("COMPLETED", "TIMEOUT")


def test_a_brief_wait_reaches_the_limit_of_its_own_job(blocker):
    assert blocker.wait(timeout=9.9).status == "TIMEOUT"


def test_a_brief_wait_reaches_the_limits_of_dependencies(flux, blocker):
    twin = flux.submit(["true"], name="blocker", dependency="singleton")
    last = flux.submit(["true"], dependency=f"afterok:{twin}")
    assert (last.wait(timeout=9.9).status, blocker.status) == ("COMPLETED", "TIMEOUT")
