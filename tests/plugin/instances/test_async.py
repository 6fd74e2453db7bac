"""Tests that are coroutines, run by asyncio, trio, and anyio on top of both."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import gc
from collections.abc import Awaitable, Callable, Iterator

import pytest

import pytest_flux
from pytest_flux import AsyncFluxInstance
from pytest_flux.protocol.errors import FluxError
from tests.capabilities import require
from tests.plugin.conftest import Run

Main = Callable[[], Awaitable[None]]


def run_by_trio(main: Main) -> None:
    require("backend for trio")
    pytest.importorskip("trio").run(main)


def run_by_anyio(main: Main) -> None:
    pytest.importorskip("anyio").run(main)


def run_by_asyncio(main: Main) -> None:
    asyncio.run(main())  # type: ignore[arg-type]


RUNNERS: dict[str, Callable[[Main], None]] = {"asyncio": run_by_asyncio, "trio": run_by_trio, "anyio": run_by_anyio}


@pytest.fixture(scope="module")
def instance() -> Iterator[pytest_flux.FluxInstance]:
    with pytest_flux.start(size=2, broker="embedded") as instance:
        yield instance


@pytest.mark.parametrize("runner", RUNNERS)
def test_jobs_and_services(instance: pytest_flux.FluxInstance, runner: str) -> None:
    flux = AsyncFluxInstance(instance)

    async def main() -> None:
        job = await flux.submit("echo $WORD", env={"WORD": "hello"}, num_tasks=2)
        assert (await job.output()).stdout == b"hello\nhello\n"
        assert (await job.result()).success
        assert (await flux.job(job.id).wait_event("clean"))["name"] == "clean"
        with pytest.raises(LookupError, match="no event 'nosuch'"):
            await job.wait_event("nosuch")
        assert await flux.getattr("size") == "2"
        with pytest.raises(FluxError, match="'sise'"):
            await flux.getattr("sise")
        assert (await flux.rpc("attr.get", {"name": "rank"}, rank=1))["value"] == "1"
        await flux.call(lambda flux: flux.kvs.put("a", "1"))
        assert await flux.call(lambda flux: flux.kvs.get("a")) == b"1"

    try:
        RUNNERS[runner](main)
    finally:
        flux.close()


MISTAKES = {
    "attribute": (lambda flux, _: flux.getattr("sise"), "did you mean 'size'"),
    "missing rank": (lambda flux, _: flux.rpc("broker.ping", {}, rank=9), "rank 9 of an instance of 2"),
    "invalid rank": (lambda flux, _: flux.rpc("broker.ping", {}, rank="1"), "expected an integer"),
    "words": (lambda flux, _: flux.submit("echo", "hi"), "a single list"),
    "function": (lambda flux, _: flux.submit(print), "only runs programs"),
    "keyword": (lambda flux, _: flux.submit("true", walltime=1), "time_limit"),
    "state of no job": (lambda flux, _: flux.job(12345).state, "job ."),
    "wait for no job": (lambda flux, _: flux.job(12345).wait(), "job ."),
    "output of no job": (lambda flux, _: flux.job(12345).output(), "job ."),
    "missed state": (lambda flux, jobid: flux.job(jobid).wait("FAILED"), "never FAILED"),
    "restart": (lambda flux, _: flux.restart(), "statedir="),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MISTAKES)
def test_errors_are_those_of_the_plain_methods(instance, name):
    (call, explanation), flux = MISTAKES[name], AsyncFluxInstance(instance)
    jobid = instance.submit_mock(0.001).wait().id

    async def main():
        await call(flux, jobid)

    with pytest.raises(Exception, match=explanation) as plain:
        call(instance, jobid)
    with contextlib.closing(flux), pytest.raises(plain.type) as awaited:
        asyncio.run(main())
    # The later lines are the job's story, which includes its age.
    first_lines = {str(each.value).replace("Async", "").partition("\n")[0] for each in (plain, awaited)}
    assert len(first_lines) == 1, first_lines


@pytest.mark.parametrize("runner", RUNNERS)
def test_one_task_reads_for_all_until_it_is_cancelled(instance: pytest_flux.FluxInstance, runner: str) -> None:
    anyio = pytest.importorskip("anyio")
    flux = AsyncFluxInstance(instance)
    seen: list[str] = []

    async def wait(job: pytest_flux.AsyncJob, scope: contextlib.AbstractContextManager[object]) -> None:
        with scope:
            seen.append((await job.result()).name)

    async def main() -> None:
        jobs = [await flux.submit(["sleep", "1000"]) for _ in range(3)]
        await jobs[0].wait_event("start")
        scopes = [anyio.CancelScope() for _ in jobs]
        async with anyio.create_task_group() as group:
            for job, scope in zip(jobs, scopes, strict=True):
                group.start_soon(wait, job, scope)
            await anyio.lowlevel.checkpoint()
            # The reader, whichever it is: each of the others must be able to take over.
            scopes[0].cancel()
            await jobs[1].cancel()
            await jobs[2].cancel("enough")
        await jobs[0].cancel()

    try:
        RUNNERS[runner](main)
    finally:
        flux.close()
    assert seen == ["CANCELED", "CANCELED"]


@pytest.mark.parametrize("backend", ["asyncio", pytest.param("trio", marks=pytest.mark.needs("backend for trio"))])
def test_what_waits_for_a_closed_connection_ends(instance: pytest_flux.FluxInstance, backend: str) -> None:
    anyio = pytest.importorskip("anyio")

    async def main() -> None:
        flux = AsyncFluxInstance(instance)
        job = await flux.submit(["sleep", "1000"])
        client = await flux.client()
        async with anyio.create_task_group() as group:

            async def wait() -> None:
                with pytest.raises(ConnectionError):
                    await job.result()

            group.start_soon(wait)
            group.start_soon(wait)
            await anyio.lowlevel.checkpoint()
            await client.close()
        flux.close()
        await flux.job(job.id).cancel()
        flux.close()

    anyio.run(main, backend=backend)
    gc.collect()


@pytest.mark.slow
@pytest.mark.needs("backend for trio")
def test_the_fixture(run: Run) -> None:
    pytest.importorskip("pytest_asyncio")
    result = run(
        """
        import pytest

        @pytest.mark.asyncio
        async def test_asyncio(flux_instance_async, flux_instance):
            job = await flux_instance_async.submit("echo hi")
            assert (await job.output()).stdout == b"hi\\n"
            assert flux_instance_async.uri == flux_instance.uri

        @pytest.mark.anyio
        @pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
        async def test_anyio(flux_instance_async, anyio_backend):
            assert await flux_instance_async.getattr("size") == "1"
        """,
        "-p",
        "pytest_asyncio.plugin",
        "-p",
        "anyio",
        "-p",
        "no:randomly",
    )
    result.assert_outcomes(passed=3)


def test_a_job_from_an_id(instance: pytest_flux.FluxInstance) -> None:
    job = instance.submit("true")
    with contextlib.closing(AsyncFluxInstance(instance)) as flux:
        twin = pytest_flux.AsyncJob(jobid=job.id, instance=flux)
        assert twin == job
        asyncio.run(twin.check())


@pytest.mark.slow
def test_a_guest_asks_for_the_user_of_a_job_outside_the_event_loop() -> None:
    with pytest_flux.start(broker="embedded", role="guest", timeout=10) as instance:
        jobid = instance.other_users.submit("1h").id
        with contextlib.closing(AsyncFluxInstance(instance)) as flux:
            instance.brokers[0].stop()
            try:
                job = flux.job(jobid)
            finally:
                instance.brokers[0].cont()
            with pytest.raises(FluxError) as raised:
                asyncio.run(job.wait_event("submit"))
            assert raised.value.errnum == errno.EPERM
    assert flux.job(jobid).id == jobid
