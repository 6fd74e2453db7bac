"""During an outage, the tested code cannot reach Flux. Jobs and the fixture can."""

from __future__ import annotations

import asyncio
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.faults import outage, slow
from pytest_flux.instance.async_instance import AsyncFluxInstance
from tests.findings.support import avoids, produces, recorded
from tests.parity.instances import eventually


def test_the_tested_code_is_cut_off_until_the_last_outage_ends():
    with pytest_flux.start(broker="embedded", clock="manual") as flux, Flux(flux.uri) as tool:
        job = flux.submit_mock("1h")
        flux.faults.add(outage(at="5m", lasts="10m"), outage(at="10m", lasts="10m"))
        tool.rpc("broker.ping", {}).get()
        flux.clock.advance("16m")
        with pytest.raises(ConnectionError):
            tool.rpc("broker.ping", {}).get()
        with pytest.raises(ConnectionRefusedError):
            Flux(flux.uri)
        done = flux.run("flux jobs")
        assert done.returncode == 1
        assert done.stderr == "flux-jobs: ERROR: Unable to connect to Flux: Connection refused\n"
        flux.clock.advance("5m")
        assert flux.run(f"flux jobs -no {{status}} {job}", check=True).stdout == "RUN\n"


@pytest.mark.slow
def test_a_job_keeps_its_connections_and_opens_new_ones(tmp_path):
    os.mkfifo(ready := tmp_path / "ready")
    with pytest_flux.start(broker="embedded") as flux:
        flux.kvs.put("key", "1")
        script = f"unset FLUX_KVS_NAMESPACE; flux kvs get -w -c2 key | (read _; : >{ready}; cat); flux getattr size"
        job = flux.submit(script)
        ready.read_text()
        flux.faults.add(outage(lasts=None))
        flux.kvs.put("key", "2")
        assert job.output(text=True).stdout == "2\n1\n"


@pytest.mark.slow
@pytest.mark.parametrize("role", ["owner", "guest"])
def test_the_fixture_opens_new_connections_with_its_usual_rights(role, tmp_path):
    with pytest_flux.start(broker="embedded", role=role) as flux, ThreadPoolExecutor() as pool:

        def rights():
            return flux.rpc("broker.ping", {})["rolemask"]

        async def rights_of_async_client():
            client = await AsyncFluxInstance(flux).client()
            try:
                return (await client.rpc("broker.ping", {}))["rolemask"]
            finally:
                await client.close()

        usual = rights()
        flux.faults.add(outage(lasts=None))
        assert flux.run("flux getattr size").returncode == 1
        assert pool.submit(rights).result() == asyncio.run(rights_of_async_client()) == usual
        flux.owner.run("flux queue stop", check=True)
        flux.dump(tmp_path / "dump.tar")


# -- commands that are waiting when they lose their broker

OVERLOOKING = {
    "submit --wait --urgency=0 true": "submit",
    "submit --watch --urgency=0 true": "submit",
    "submit --wait-event=start --urgency=0 true": "submit",
    "bulksubmit --wait --urgency=0 true ::: a": "bulksubmit",
    "watch {held}": "watch",
    "alloc --bg --urgency=0 -n1": "alloc",
}
FAILING = ["run --urgency=0 true", "job attach {held}", "job wait-event {held} clean"]


def _start_waiting(stack, flux, commands, uri):
    """Start `flux` commands, each of which watches one eventlog, and return when they do."""

    def count_watchers():
        # In flux-core, each rank has its own job-info.
        with Flux(uri) as client:
            return client.rpc("job-info.stats-get", {}).get()["watchers"]

    held, programs = flux.submit(["true"], urgency=0), []
    for command in commands:
        before = count_watchers()
        argv, env = ["flux", *command.format(held=held).split()], {**flux.env, "FLUX_URI": uri}
        programs.append(stack.enter_context(subprocess.Popen(argv, env=env, stdin=subprocess.DEVNULL)))
        stack.callback(programs[-1].kill)
        eventually(lambda before=before: count_watchers() > before, f"flux {command} is waiting")
    return programs


@pytest.mark.slow
def test_exit_codes_after_the_broker_is_killed(engine):
    with pytest_flux.start(2, broker=engine) as flux, ExitStack() as stack:
        programs = _start_waiting(stack, flux, [*OVERLOOKING, *FAILING], flux.uri.removesuffix("0") + "1")
        flux.kill(rank=1)
        assert [each.wait(60) for each in programs] == [0] * len(OVERLOOKING) + [1] * len(FAILING)


@produces("wait-cut-short")
@avoids("wait-cut-short")
@pytest.mark.slow
def test_an_outage_is_overlooked_and_explained_but_is_no_rejection():
    with (
        recorded() as found,
        pytest_flux.start(broker="embedded") as flux,
        ExitStack() as stack,
    ):
        programs = _start_waiting(stack, flux, [*OVERLOOKING, *FAILING], flux.uri)
        flux.faults.add(outage(lasts=None))
        assert [each.wait(60) for each in programs] == [0] * len(OVERLOOKING) + [1] * len(FAILING)
        assert flux.rejections == []
    named = {each.fact.split("`")[1] for each in found if each.code == "wait-cut-short"}
    assert named == {f"flux {name}" for name in OVERLOOKING.values()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "faults", "exit_code"),
    [
        ("flux bulksubmit --watch sh -c {} ::: 'exit 3' 'sleep 60; echo a; sleep 3600'", [], 3),
        ("flux bulksubmit --wait sleep {} ::: 60 3600", [], 1),
        ("flux submit true", [slow(by="10m")], 0),
        # The first four requests of pkill find and cancel the job, and the fifth waits for it.
        ("flux submit --urgency=0 true; sleep 241; flux pkill --wait true", [slow(at="4m", by="13s")], 0),
    ],
)
def test_exit_codes_of_an_outage(script, faults, exit_code):
    pytest.importorskip("time_machine")
    with pytest_flux.start(2, broker="embedded", clock="manual") as flux, flux.clock.follow():
        flux.faults.add(outage(at="5m", lasts=None), *faults)
        assert flux.run(script).returncode == exit_code
        assert flux.clock.now().minute == 5
