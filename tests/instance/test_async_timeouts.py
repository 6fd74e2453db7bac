"""The waits of async jobs accept a timeout."""

from __future__ import annotations

from dataclasses import replace

import anyio
import pytest

import pytest_flux

BACKENDS = ["asyncio", pytest.param("trio", marks=pytest.mark.needs("backend for trio"))]


@pytest.mark.parametrize("backend", BACKENDS)
def test_timeouts(backend):
    async def main(flux):
        held, done = await flux.submit(["true"], urgency=0), await flux.submit(["echo", "hi"])
        for wait in held.wait, held.output, lambda timeout: held.wait("RUN", timeout):
            with pytest.raises(pytest_flux.JobTimeout, match=r"(?s)within 0\.02 s.*urgency is 0"):
                await wait(timeout="20ms")
        with pytest.raises(pytest_flux.JobTimeout, match="'start'"):
            await held.wait_event("start", 0)
        for timeout in 60, 0:
            assert await done.wait(timeout=timeout) == 0
            assert (await done.output(timeout, text=True)).stdout == "hi\n"
            assert (await done.wait_event("finish", timeout))["context"] == {"status": 0}
            with pytest.raises(pytest_flux.JobLookupError):
                await done.wait("FAILED", timeout)
        flux.close()

    with pytest_flux.start(broker="embedded") as instance:
        anyio.run(main, pytest_flux.AsyncFluxInstance(instance), backend=backend)


@pytest.mark.slow
@pytest.mark.parametrize("backend", BACKENDS)
def test_the_default_is_the_timeout_of_the_instance(engine, backend):
    async def main(flux):
        held = flux.job(jobid)
        for wait in held.wait, held.output, held.check, lambda: held.wait("RUN"), lambda: held.wait_event("start"):
            with (
                anyio.fail_after(30),
                pytest.raises(pytest_flux.JobTimeout, match=r"(?s)within 0\.3 s.*urgency"),
            ):
                await wait()
        with anyio.fail_after(30), pytest.raises(TimeoutError, match=r"no response within 0\.3 s"):
            await flux.rpc("job-manager.drain", rank=0)
        with anyio.move_on_after(0.01) as scope:
            await held.wait()
        assert scope.cancelled_caught
        flux.close()

    with pytest_flux.start(broker=engine) as instance:
        jobid, settings = instance.submit(["true"], urgency=0).id, instance.settings
        instance.settings = replace(settings, timeout=0.3)
        anyio.run(main, pytest_flux.AsyncFluxInstance(instance), backend=backend)
        instance.settings = settings


@pytest.mark.slow
@pytest.mark.parametrize("backend", BACKENDS)
def test_the_default_does_not_count_virtual_time(backend):
    async def main(flux):
        await flux.job(job.id).check()
        flux.close()

    with pytest_flux.start(broker="embedded", clock="manual") as instance, instance.clock.follow():
        job = instance.submit_mock("8h")
        anyio.run(main, pytest_flux.AsyncFluxInstance(instance), backend=backend)
