"""Faults on purpose do the same to jobs on both kinds of brokers."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.faults import (
    disconnect,
    drain,
    expire,
    fill_disk,
    hold,
    kill,
    lose,
    preempt,
    refuse,
    slow,
    stop_queue,
    time_out,
)
from pytest_flux.instance.fault_injection.base import OfJob
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.protocol import changes
from tests.parity.instances import eventually

PIPES: Any = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}


def events(flux: FluxInstance, job: pytest_flux.Job) -> list[str]:
    """The events of a job from its start on, without their times, and what both note down about the node."""
    lines = flux.run(["flux", "job", "eventlog", str(job)], check=True).stdout.splitlines()
    names = [line.partition(" ")[2] for line in lines]
    return names[names.index("start") + 1 :]


@pytest.mark.parametrize(
    ("fault", "first", "status"),
    [
        (kill(job=1, signal=9), None, 137 << 8),
        (preempt(job=1), 'exception type="preempt" severity=0 note="a bad day" userid=', 143 << 8),
        (time_out(job=1), 'exception type="timeout" severity=0 ', 142 << 8),
    ],
    ids=repr,
)
def test_faults_of_a_job(engine: str, fault: OfJob, first: str | None, status: int, tmp_path: Path) -> None:
    with pytest_flux.start(broker=engine) as flux:
        os.mkfifo(tmp_path / "ready")
        job = flux.submit(f"echo >{tmp_path}/ready; exec sleep inf")
        (tmp_path / "ready").read_text(encoding="utf-8")
        flux.faults.add(fault)
        job.wait()
        found = events(flux, job)
        if first is not None:
            assert any(line.startswith(first) for line in found)
        assert f"finish status={status}" in found


def test_a_job_that_ends_just_before_its_fault(engine: str, monkeypatch: pytest.MonkeyPatch, notices) -> None:
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["true"])
        job.wait_event("clean")
        # The job finishes after the last event that we have read.
        monkeypatch.setattr(OfJob, "can_hit", lambda *_: True)
        flux.faults.add(kill(job=1), preempt(job=1), time_out(job=1))
        assert flux.faults.history == []
    assert [text.partition(": ")[2] for text in notices] == ["the job had already finished"] * 3


def test_a_job_that_is_held(engine: str) -> None:
    with pytest_flux.start(broker=engine) as flux:
        flux.faults.add(stop_queue(lasts=None))
        held = flux.submit(["true"], urgency=20)
        flux.faults.add(hold(job=1, lasts=None))
        flux.run(["flux", "queue", "start", "--quiet"], check=True)
        other = flux.submit(["true"])
        assert other.wait() == 0
        assert held.state == "SCHED"
        flux.faults.end()
        assert held.wait() == 0
        assert held.info()["urgency"] == 20


@pytest.mark.slow
@pytest.mark.since(changes.UNBUFFERED_EVENTS)
def test_clients_that_lose_their_connection(engine: str) -> None:
    with pytest_flux.start(2, broker=engine) as flux, pytest_flux.Flux(flux.uri) as tested:
        job = flux.submit(["sleep", "inf"])
        job.wait_event("start")
        with subprocess.Popen(
            ["flux", "job", "wait-event", "-v", str(job), "clean"], env=flux.env, **PIPES
        ) as program:
            assert program.stdout is not None
            while "start" not in program.stdout.readline():
                pass
            if engine == "embedded":
                flux.faults.add(disconnect())
                assert flux.getattr("rank") == "0"
            else:
                # In a real instance, this takes somebody at another rank.
                with pytest_flux.Flux(flux.uri.replace("local-0", "local-1")) as other:
                    other.rpc("module.remove", {"name": "connector-local"}, nodeid=0).get()
                    other.rpc("module.load", {"path": "connector-local", "args": []}, nodeid=0).get()
            assert program.wait() == 1
        with pytest.raises(BrokenPipeError):
            tested.getattr("rank")
        with pytest_flux.Flux(flux.uri) as again:
            assert again.getattr("rank") == "0"


@pytest.mark.slow
def test_a_full_disk(tmp_path: Path) -> None:
    with pytest_flux.start(broker="embedded", attrs={"statedir": str(tmp_path)}) as flux:
        flux.faults.add(fill_disk(lasts=None))
        for command in ("flux kvs put --sync a=1", "flux content flush"):
            done = flux.run(command)
            assert (done.returncode, done.stderr.split(": ")[-1]) == (1, "No space left on device\n")
        flux.kvs.put("b", "2")
        job = flux.submit(["echo", "hi"])
        assert job.output(text=True).stdout == "hi\n"
        assert "content.crit[0]: content store: No space left on device" in flux.run("flux dmesg").stdout
        sequence = flux.rpc("kvs.getroot", {"namespace": "primary"})["rootseq"]
        flux.faults.end()

        def is_written() -> bool:
            newest = flux.rpc("content-backing.checkpoint-get")["value"][0]
            return bool(newest["sequence"] >= sequence)

        eventually(is_written, "no checkpoint, although there is room again")
        flux.brokers[0].kill()
    with pytest_flux.open_dump(tmp_path) as dump:
        assert dump.kvs.get_text("b") == "2"
        assert dump.job(str(job)).name == "echo"


@pytest.mark.slow
def test_an_instance_that_expires(engine: str) -> None:
    with pytest_flux.start(2, broker=engine) as flux, pytest_flux.Flux(flux.uri) as tested:
        job = flux.submit(["sleep", "inf"])
        job.wait_event("start")
        flux.faults.add(expire())
        with pytest.raises(ConnectionError):
            tested.getattr("rank")
        assert [broker.is_running for broker in flux.brokers] == [False, False]
        with pytest.raises(FileNotFoundError):
            pytest_flux.Flux(flux.uri)


@pytest.mark.system_flux
def test_a_fault_for_embedded_brokers_only(system_flux: str) -> None:
    with (
        pytest_flux.start(broker=system_flux) as flux,
        pytest.raises(pytest_flux.FluxError, match=r'disconnect\(\) needs embedded brokers: .* broker="embedded"'),
    ):
        flux.faults.add(disconnect())


@pytest.mark.slow
def test_faults_of_nodes_and_queues(engine: str) -> None:
    with pytest_flux.start(2, broker=engine, attrs={"tbon.topo": "kary:0"}, exit_timeout=600) as flux:
        flux.faults.add(drain(rank=1, lasts=None), stop_queue(lasts=None))
        waiting = flux.submit(["hostname"], nodes=1)
        flux.faults.add(refuse(lasts=None))
        with pytest.raises(pytest_flux.FluxError, match="job submission is disabled: a bad day"):
            flux.submit(["hostname"])
        assert set(flux.resources["drain"]) == {"1"}
        assert waiting.state == "SCHED"
        flux.faults.end()
        assert waiting.wait() == 0
        assert flux.resources["drain"] == {}
        both = flux.submit(["sleep", "inf"], nodes=2, exclusive=True)
        both.wait_event("start")
        flux.faults.add(lose(rank=1, lasts=None))
        assert both.wait() != 0
        assert any(line.startswith('exception type="exec" severity=0 ') for line in events(flux, both))


@pytest.mark.slow
def test_a_fault_that_was_undone_happens_again(engine: str) -> None:
    """A rank that the test has undrained is drained by a new fault, although the first fault is still active."""
    with pytest_flux.start(2, broker=engine) as flux:
        flux.faults.add(stop_queue(lasts=None))
        job = flux.submit(["true"], urgency=20)
        both = drain(rank=1, lasts=None), hold(job=1, lasts=None)
        flux.faults.add(*both, *both)
        flux.run("flux resource undrain 1", check=True)
        flux.faults.add(*both)
        assert set(flux.resources["drain"]) == {"1"}
        flux.faults.end()
        assert flux.resources["drain"] == {}
        assert job.wait() == 0
        assert job.info()["urgency"] == 20


def test_the_latest_active_slow_fault_sets_the_delay() -> None:
    """Two ``slow`` faults overlap, and both start before the process follows the clock of the instance."""
    pytest.importorskip("time_machine")
    with pytest_flux.start(broker="embedded", clock="manual") as flux, pytest_flux.Flux(flux.uri) as tested:
        flux.faults.add(slow(by="30s", lasts="2h"), slow(by="10s", lasts="1h"))
        delays = []
        with flux.clock.follow():
            for _ in range(3):
                for _ in range(3):
                    # From the second time on, only the time of this process moves.
                    time.sleep(60)
                begin = time.time()
                tested.rpc("config.get").get()
                delays.append(round(time.time() - begin))
                time.sleep(3600)
        assert delays == [10, 30, 0]


def test_errors_are_reported_after_a_full_disk() -> None:
    with ExitStack() as stack:
        flux = stack.enter_context(pytest_flux.start(broker="embedded"))
        flux.faults.add(fill_disk(lasts=None))
        flux.faults.end()
        os.kill(flux.brokers[0].pid, signal.SIGKILL)
        flux.brokers[0].wait()
        with pytest.raises(pytest_flux.InstanceError):
            stack.close()
