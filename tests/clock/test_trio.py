"""trio's sleeps, timeouts and worker threads use the time of the instance."""

from __future__ import annotations

import time

import pytest

import pytest_flux

trio = pytest.importorskip("trio")
pytest.importorskip("time_machine")
pytestmark = pytest.mark.needs("backend for trio")


def test_sleeps_timeouts_and_threads():
    async def main():
        start = trio.current_time()
        await trio.sleep(3600)
        with trio.move_on_after(2 * 86400):
            await trio.sleep_forever()
        await trio.to_thread.run_sync(time.sleep, 1800)
        return trio.current_time() - start

    # This leaves an idle worker thread that does not follow the clock.
    trio.run(trio.to_thread.run_sync, int)
    with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow():
        start = time.time()
        assert trio.run(main) == pytest.approx(2 * 86400 + 5400, abs=1)
        assert time.time() - start == pytest.approx(2 * 86400 + 5400, abs=1)


@pytest.mark.slow
def test_bad_days(pytester):
    pytest.importorskip("anyio")
    pytest.importorskip("hypothesis")
    pytester.makepyfile("""
        import anyio, pytest

        @pytest.fixture
        def anyio_backend():
            return "trio"

        @pytest.fixture
        async def loop_starts_first(anyio_backend):
            yield

        @pytest.mark.anyio
        async def test_job(loop_starts_first, flux_instance_async):
            job = await flux_instance_async.submit(["true"])
            assert await job.wait()
            await anyio.sleep(600)
    """)
    result = pytester.runpytest_subprocess("-panyio", "--flux-broker=embedded", "--flux-bad-days=3", timeout=200)
    result.assert_outcomes(passed=1)
