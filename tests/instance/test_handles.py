"""An instance, its brokers and its clients follow the processes and connections that they stand for."""

import asyncio
import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytest_flux
from pytest_flux.client.aio import AsyncFlux
from pytest_flux.client.connection import Connection
from tests.parity.instances import eventually

pytestmark = pytest.mark.slow

ENDINGS = {
    "shutdown": lambda flux: flux.run("flux shutdown", check=True),
    "background": lambda flux: flux.run("flux shutdown --background", check=True),
    "term": lambda flux: flux.brokers[0].kill("TERM"),
    "kill": lambda flux: flux.kill(rank=0),
    "awaited": lambda flux: (flux.kill(rank=0), flux.brokers[0].wait()),
}


@pytest.mark.parametrize("size", [1, 2])
def test_start_after_the_exit_of_rank_0(engine, flux_instance_factory, tmp_path, size):
    flux = flux_instance_factory(size, broker=engine, statedir=tmp_path)
    for name, end in ENDINGS.items():
        # An orderly shutdown saves the key by itself, unless it is interrupted.
        flux.kvs.put("key", name, sync=name in ("kill", "awaited"))
        pid = flux.brokers[0].pid
        end(flux)
        flux.start()
        assert flux.kvs.get_text("key") == name
        assert flux.brokers[0].pid not in (pid, -1)


def test_start_reports_a_crash(engine, flux_instance_factory):
    flux = flux_instance_factory(broker=engine)
    os.kill(flux.brokers[0].pid, signal.SIGKILL)
    with pytest.raises(pytest_flux.InstanceError, match="ended: rank 0 with exit code 137"):
        flux.start()
    flux.start()


def test_start_leaves_a_live_rank_0_alone(engine, flux_instance_factory):
    flux = flux_instance_factory(2, broker=engine, personality="system")
    pid = flux.brokers[0].pid
    flux.kill(rank=1)
    flux.brokers[0].kill("USR1")
    flux.start()
    assert [broker.pid for broker in flux.brokers] == [pid, -1]


def test_start_waits_for_a_restarted_rank_0(flux_instance_factory, tmp_path):
    (wrapper := tmp_path / "slow").write_text('#!/bin/sh\nsleep 1\nexec "$@"\n')
    wrapper.chmod(0o755)
    limits = {"timeout": 3600, "exit_timeout": 3600}
    flux = flux_instance_factory(2, broker="embedded", personality="system", wrap=str(wrapper), **limits)
    flux.brokers[1].stop()
    flux.kill(rank=0)
    flux.brokers[0].start()
    pid = flux.brokers[0].pid
    flux.brokers[1].kill()
    flux.brokers[1].start()
    flux.start()
    assert flux.brokers[0].pid == pid
    flux.kill()


def test_a_broker_starts_after_a_deadly_signal(engine, flux_instance_factory):
    flux = flux_instance_factory(2, broker=engine, personality="system")
    for name in "TERM", "USR1":
        flux.rpc("resource.monitor-waitup", {"up": 2})
        flux.rpc("state-machine.wait", rank=1)
        pid = flux.brokers[1].pid
        flux.brokers[1].kill(name)
        flux.brokers[1].start()
        assert flux.brokers[1].pid not in (pid, -1)
        flux.wait_status("full")


def test_nothing_waits_for_a_broker_that_stays(flux_instance_factory):
    flux = flux_instance_factory(3, broker="embedded", personality="system", timeout=3600)
    _, survivor, suspended = flux.brokers
    survivor.kill("CONT")
    suspended.stop()
    eventually(lambda: suspended.is_suspended, "the broker is suspended")
    suspended.kill("TERM")
    for broker in survivor, suspended:
        assert broker.is_running
        with pytest.raises(pytest_flux.FluxError, match="already running"):
            broker.start()
    survivor.kill()
    survivor.wait()
    with Connection(f"local://{flux.rundir}/start") as launcher:
        launcher.rpc("start.run", {"rank": 1}).get()
    assert survivor.is_running
    flux.kill()


def test_a_killed_broker_is_not_running_in_any_thread(engine, flux_instance_factory):
    def kill(broker):
        broker.kill()
        return broker.is_running, broker.pid

    flux = flux_instance_factory(5, broker=engine, personality="system")
    with ThreadPoolExecutor(12) as pool:
        codes = pool.map(lambda broker: broker.wait(), flux.brokers[1:])
        assert set(pool.map(kill, flux.brokers[1:] * 2)) == {(False, -1)}
        assert set(codes) == {137}
        flux.kill(rank=0)
        assert not any(pool.map(lambda broker: broker.is_running, flux.brokers * 2))


def test_wait_status_distinguishes_lost_from_offline_ranks(engine, flux_instance_factory):
    """A killed rank and its child are lost; a terminated rank is offline. Rank 5 is the child of rank 2."""
    flux = flux_instance_factory(6, broker=engine, exit_mode="leader", attrs={"tbon.topo": "kary:2"})
    for rank in 0, 3:
        with pytest.raises(TimeoutError, match=f"rank {rank} not lost within 0 s: it is full"):
            flux.wait_status("lost", rank=rank, timeout=0)
    with pytest.raises(pytest_flux.FluxError, match="rank 9 of an instance of 6"):
        flux.wait_status("lost", rank=9)
    flux.kill(rank=3)
    flux.wait_status("lost", rank=3)
    flux.brokers[4].kill("TERM")
    flux.wait_status("offline", rank=4)
    with pytest.raises(TimeoutError, match="it is offline"):
        flux.wait_status("lost", rank=4, timeout=0)
    flux.kill(rank=2)
    # On flux-core, the next request to rank 2 then gets no response.
    flux.brokers[2].wait()
    flux.wait_status("lost", rank=5)
    flux.wait_status("lost", rank=2, timeout=0)
    flux.kill()


@pytest.mark.parametrize("keep", [True, False])
def test_keep_counts_after_an_error(keep):
    flux = pytest_flux.FluxInstance(pytest_flux.Settings(broker="embedded"))
    flux.keep = True
    flux.start()
    directory, flux.keep = flux.directory, keep
    flux.brokers[0].send_signal("KILL")
    flux.brokers[0].wait()
    with pytest.raises(pytest_flux.InstanceError):
        flux.stop()
    assert os.path.isdir(directory) == keep
    shutil.rmtree(directory, ignore_errors=True)


def test_with_on_the_clients_of_an_instance(engine, flux_instance_factory):
    flux = flux_instance_factory(broker=engine)
    job = flux.submit(["true"], urgency=0)
    kvs = flux.kvs
    with flux.client as client:
        assert client.size == 1
    assert client.fileno() == -1
    assert flux.jobs == [job]
    kvs.put("key", "value")

    async def main():
        waiter = asyncio.create_task(twin.job(job).result())
        async with await twin.client() as client:
            assert (await client.rpc("attr.get", {"name": "size"}))["value"] == "1"
        await (await twin.client()).cancel(job.id)
        assert (await waiter).status == "CANCELED"
        await (own := AsyncFlux(flux.uri)).open()
        async with own:
            await own.rpc("attr.list")
        with pytest.raises(ConnectionError):
            await own.rpc("attr.list")

    twin = pytest_flux.AsyncFluxInstance(flux)
    try:
        asyncio.run(asyncio.wait_for(main(), 60))
    finally:
        twin.close()
    flux.stop()
    flux.start()
    with pytest.raises(OSError, match="Bad file descriptor"):
        kvs.put("key", "value")
