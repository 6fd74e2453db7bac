"""The waits of async jobs accept a timeout."""

from __future__ import annotations

import anyio
import pytest

import pytest_flux


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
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
