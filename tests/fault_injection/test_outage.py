"""During an outage, the tested code cannot reach Flux. Jobs and the fixture can."""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.faults import outage
from pytest_flux.instance.async_instance import AsyncFluxInstance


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
