"""Jobs through the client: the same of embedded and of real instances, blocking and async."""

from __future__ import annotations

import asyncio
import errno
import os
import time

import pytest

from pytest_flux.client import Flux
from pytest_flux.client.aio import AsyncFlux
from pytest_flux.client.job_follow import JobFailed, JobFollower, JobOutput
from pytest_flux.client.jobspec import from_command, nested, per_resource
from pytest_flux.client.resources import Resources
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import FLAG_WAITABLE

# Fixtures of the commands' tests: an instance of four brokers of either engine.
from tests.embedded.commands.jobs.conftest import instance, uri

__all__ = ["instance", "uri"]

WAIT = 60.0


@pytest.mark.slow
def test_run(uri: str) -> None:
    with Flux(uri) as flux:
        output = flux.jobs.run(["printf", r"\377\000x"], timeout=WAIT)
        assert (output.stdout, output.stderr) == (b"\xff\0x", b"")
        assert flux.jobs.run(["sh", "-c", "echo err >&2"], nodes=2, tasks=2, timeout=WAIT).stderr == b"err\n" * 2
        with pytest.raises(JobFailed, match=r"failed \(task\(s\) exited with exit code 3\)") as failure:
            flux.jobs.run(["sh", "-c", "exit 3"], timeout=WAIT)
        assert failure.value.result.exit_code == 3


@pytest.mark.slow
def test_the_limit_of_the_handle_holds_for_jobs(uri: str) -> None:
    with Flux(uri) as flux:
        job = flux.jobs.submit(from_command(["sleep", "60"]), urgency=0)
        flux.timeout = 0.01
        with pytest.raises(TimeoutError, match="did not finish within"):
            flux.jobs.output(job)
        flux.timeout = WAIT
        flux.jobs.cancel(job)


def test_arguments_that_are_not_utf8(uri: str) -> None:
    with Flux(uri) as flux:
        spec = from_command(["echo", os.fsdecode(b"\xff")])
        with pytest.raises(FluxError, match="jobspec: invalid JSON"):
            flux.jobs.submit(spec)


def test_control(uri: str) -> None:
    with Flux(uri) as flux:
        jobs = flux.jobs
        job = jobs.submit(from_command(["sleep", "60"]), urgency=0)
        assert jobs.urgency(job, 16) == 0
        assert jobs.wait_event(job, "start", timeout=WAIT)["name"] == "start"
        jobs.memo(job, {"a": 1})
        assert jobs.get(job, ["annotations"])["annotations"]["user"] == {"a": 1}
        with pytest.raises(TimeoutError):
            jobs.output(job, timeout=0.01)
        jobs.wait_event(job, "shell.start", path="guest.exec.eventlog", timeout=WAIT)
        jobs.kill(job, 9)
        result = jobs.result(job, timeout=WAIT)
        assert (result.name, result.exit_code, result.returncode) == ("FAILED", 137, 137)
        assert jobs.last()[0] == job
        other = jobs.submit(from_command(["sleep", "60"]))
        jobs.cancel(other, "note")
        assert jobs.result(other, timeout=WAIT).values["exception_note"] == "note"
        for call in (jobs.cancel, jobs.kill, lambda jobid: jobs.lookup(jobid, "eventlog")):
            with pytest.raises(FluxError) as error:
                call(12345)
            assert error.value.errnum in (errno.ENOENT, errno.EINVAL)
        with pytest.raises(LookupError):
            jobs.wait_event(other, "nosuch", timeout=WAIT)


def test_events_come_in_the_order_of_what_happened(uri: str) -> None:
    with Flux(uri) as flux:
        job = flux.jobs.submit(from_command(["true"]), urgency=0)
        follower, names = JobFollower(flux, job), list[str]()
        follower.on_event = follower.on_exec = lambda event: names.append(event["name"])
        follower.start()
        while not names:
            flux.dispatch(WAIT)
        flux.jobs.urgency(job, 16)
        # Meanwhile nobody takes the events, so those of both logs are there at once.
        flux.jobs.wait_event(job, "clean", timeout=WAIT)
        while not follower.done:
            flux.dispatch(WAIT)
    assert names.index("start") < names.index("shell.init") < names.index("finish")


def test_waiting(uri: str) -> None:
    with Flux(uri) as flux:
        job = flux.jobs.submit(from_command(["false"]), flags=FLAG_WAITABLE)
        answer = flux.jobs.wait(job, timeout=WAIT)
        assert (answer["id"], answer["success"]) == (job, False)
        with pytest.raises(FluxError) as error:
            flux.jobs.wait()
        assert error.value.errnum == errno.ECHILD


def test_lists(uri: str) -> None:
    with Flux(uri) as flux:
        name = f"listed-{time.monotonic_ns()}"
        ids = [flux.jobs.submit(from_command(["true"], name=name)) for _ in range(3)]
        for job in ids:
            flux.jobs.result(job, timeout=WAIT)
        found = flux.jobs.list(["name"], constraint={"name": [name]})
        assert {job["id"] for job in found} == set(ids)
        assert len(flux.jobs.list(["name"], constraint={"name": [name]}, max_entries=2)) == 2
        assert flux.jobs.stats()["successful"] >= 3


def test_resources(uri: str) -> None:
    with Flux(uri) as flux:
        resources = Resources(flux)
        assert len(resources.list().all) == 4
        resources.drain("2", "why")
        try:
            status = resources.status()
            assert (sorted(status.avail), status.drains[2].reason) == ([0, 1, 3], "why")
            with pytest.raises(FluxError):
                resources.drain("2", "again")
            assert len(resources.list().up) == 3
        finally:
            resources.undrain("2")
        assert not resources.status().drains


@pytest.mark.slow
def test_async_connection_survives_canceled_large_requests(uri: str) -> None:
    """Other requests still succeed after some tasks are canceled. Closing the connection fails pending calls."""

    async def main() -> None:
        async with AsyncFlux(uri) as flux:
            value = "x" * 3_000_000

            async def put(number: int) -> None:
                val = {"ver": 1, "type": "val", "data": value}
                operation = {"key": f"aio.k{number}", "flags": 0, "dirent": val}
                await flux.rpc("kvs.commit", {"namespace": "primary", "ops": [operation], "flags": 0})

            tasks = [asyncio.create_task(put(number)) for number in range(8)]
            await asyncio.sleep(0)
            for task in tasks[::3]:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            assert [type(result) for result in results[1::3]] == [type(None)] * 3, results
            assert (await flux.rpc("attr.get", {"name": "size"}))["value"] == "4"
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(
                    flux.rpc("kvs.wait-version", {"namespace": "primary", "rootseq": 1 << 30}), 0.05
                )
            with pytest.raises(FluxError, match="not a valid broker rank"):
                await flux.rpc("broker.ping", {}, nodeid=-1)
            waiting = asyncio.create_task(flux.event())
            await asyncio.sleep(0)
        with pytest.raises(ConnectionError):
            await waiting
        with pytest.raises(ConnectionError):
            await flux.rpc("attr.get", {"name": "size"})

    asyncio.run(main())


@pytest.mark.slow
def test_asyncio(uri: str) -> None:
    async def main() -> None:
        async with AsyncFlux(uri) as flux:
            jobs = await asyncio.gather(*(flux.submit(from_command(["echo", str(n)])) for n in range(3)))
            outputs = await asyncio.gather(*(flux.output(job) for job in jobs))
            assert [output.stdout for output in outputs] == [b"0\n", b"1\n", b"2\n"]
            failed = await flux.output(await flux.submit(from_command(["nosuch-command"])))
            assert "nosuch-command" in failed.log[0]["message"]
            async for event in flux.watch(jobs[0]):
                assert event["name"] == "submit"
                break
            sleeper = await flux.submit(from_command(["sleep", "60"]))
            await flux.cancel(sleeper)
            assert (await flux.result(sleeper)).name == "CANCELED"
            with pytest.raises(FluxError):
                await flux.rpc("nosuch.topic")
            await flux.subscribe("aio.test")
            # flux-core 0.79 to 0.81 have another service for this, which the blocking client knows.
            with Flux(uri) as other:
                other.publish("aio.test")
            assert (await asyncio.wait_for(flux.event(), WAIT)).topic == "aio.test"

    asyncio.run(main())


def test_jobspecs() -> None:
    uneven = from_command(["x"], tasks=3, nodes=2)
    assert uneven["tasks"][0]["count"] == {"total": 3}
    assert uneven["resources"][0]["with"][0]["count"] == 2
    spread = per_resource(["x"], nodes=2, cores=4, tasks_per="core", tasks=2)
    assert spread["resources"][0]["with"][0]["with"] == [{"type": "core", "count": 2}]
    assert spread["attributes"]["system"]["shell"]["options"]["per-resource"] == {"type": "core", "count": 2}
    inner = nested(["x"], slots=2, config={"a": 1})
    assert inner["tasks"][0]["command"] == ["flux", "broker", "-c{{tmpdir}}/conf.json", "x"]
    assert inner["attributes"]["system"]["files"]["conf.json"]["data"] == {"a": 1}
    for mistake in ({"tasks": 0}, {"nodes": 2}, {"exclusive": True}, {"duration": -1.0}, {"gpus_per_task": -1}):
        with pytest.raises(ValueError):  # noqa: PT011
            from_command(["x"], **mistake)


@pytest.mark.slow
def test_cancel_at_any_moment(uri: str) -> None:
    with Flux(uri) as flux:
        for number in range(20):
            job = flux.jobs.submit(from_command(["sleep", "60"]))
            time.sleep(0.0005 * number)
            flux.jobs.cancel(job)
            # Long before the job would end by itself.
            result = flux.jobs.result(job, timeout=WAIT / 2)
            assert result.name == "CANCELED"


@pytest.mark.slow
def test_output_suggests_how_to_get_text() -> None:
    with pytest.raises(AttributeError, match=r"did you mean output\(text=True\)"):
        _ = JobOutput().text  # type: ignore[attr-defined]
