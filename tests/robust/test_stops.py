"""Orderly stops that jobs or suspended brokers would hold up. If one takes too long, brokers are killed: an error."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.launcher.signal_pipe import COPY_INTERVAL
from pytest_flux.protocol.fluid import kvs_key
from tests.plugin.conftest import Run, run

__all__ = ["run"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        "setsid sleep 1000 & echo",
        "trap '' TERM; while :; do sleep 1; done",
        "(setsid sh -c 'trap \"\" TERM HUP; sleep 1000' &); exec sleep 1000",
        "while :; do (setsid sleep 1000 &); sleep 0.01; done",
        "work() { sleep 0.01; work & }; work; exec sleep 1000",
    ],
)
def test_job_does_not_hold_up_a_stop(script: str) -> None:
    with pytest_flux.start(size=2, broker="embedded") as flux:
        flux.submit(["sh", "-c", script]).wait_event("start")


@pytest.mark.parametrize("rank", [0, 1])
def test_suspended_broker_is_stopped_in_order(rank: int) -> None:
    with pytest_flux.start(size=2, broker="embedded") as flux:
        flux.submit(["sleep", "1000"]).wait_event("start")
        os.kill(flux.brokers[rank].pid, signal.SIGSTOP)


def test_stopping_an_instance_that_is_still_starting_raises_no_error() -> None:
    """SIGTERM must not kill the front process this early, nor just after `flux shutdown`."""
    lifecycle = pytest_flux.FluxInstance(pytest_flux.Settings(broker="embedded")).lifecycle
    for _ in range(3):
        lifecycle.begin()
        lifecycle.stop()


@pytest.mark.slow
def test_stop_before_the_broker_handles_signals(tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "starting")
    (wrapper := tmp_path / "wrapper").write_text(f"#!/bin/sh\necho >{fifo}\nexec sleep 1000\n")
    wrapper.chmod(0o755)
    lifecycle = pytest_flux.FluxInstance(pytest_flux.Settings(broker="embedded", wrap=str(wrapper))).lifecycle
    lifecycle.begin()
    fifo.read_text()
    lifecycle.stop()
    assert not lifecycle.is_running


@pytest.mark.slow
def test_stop_lets_an_exiting_rank_0_finish(engine: str, tmp_path: Path) -> None:
    # The wrapper prolongs the time between the removal of the socket and the exit.
    os.mkfifo(fifo := tmp_path / "exiting")
    wrapper = tmp_path / "wrapper"
    wrapper.write_text(f'#!/bin/sh\n"$@" || exit\n: > {fifo}\nsleep 0.5\n')
    wrapper.chmod(0o755)
    with pytest_flux.start(broker=engine, wrap=[str(wrapper)]) as flux:
        flux.run("flux shutdown", check=True)
        fifo.read_text()


@pytest.mark.slow
def test_a_socket_in_another_place_does_not_delay_the_signal(short_path: Path) -> None:
    code = "import sys; from pytest_flux.launcher import flux_start, stopping; "
    code += "stopping._EXIT_GRACE = 1000; sys.exit(flux_start.main())"
    options = ["--broker=embedded", "-s1", "--wrap=env", f"-Slocal-uri=local://{short_path}/socket"]
    argv = [sys.executable, "-c", code, *options, "echo ready; sleep 30; echo late"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "ready\n"
        process.terminate()
        assert process.stdout.read() == ""


@pytest.mark.slow
@pytest.mark.parametrize("deleted", ["rundir", "socket"])
def test_rank_0_without_a_socket_stops_within_a_short_exit_timeout(engine: str, deleted: str) -> None:
    # A real rc3 would fail without the socket.
    with pytest_flux.start(broker=engine, personality="minimal", exit_timeout=1.5) as flux:
        if deleted == "rundir":
            shutil.rmtree(flux.rundir)
        else:
            os.unlink(f"{flux.rundir}/local-0")


@pytest.mark.slow
def test_stop_after_a_signal_does_not_kill(tmp_path: Path) -> None:
    dump = tmp_path / "dump.tar"
    flux = pytest_flux.start(broker="embedded", attrs={"content.dump": str(dump)})
    flux.run(["flux", "admin", "cleanup-push", "sleep 0.5"], check=True)
    os.kill(flux.lifecycle.pid, signal.SIGINT)
    # An earlier SIGTERM would only be a copy.
    time.sleep(2 * COPY_INTERVAL)
    with pytest.raises(pytest_flux.InstanceError, match="ended with exit code 130"):
        flux.stop()
    assert dump.exists()


@pytest.mark.slow
def test_report_does_not_ask_a_suspended_rank_0(run: Run, pytester: pytest.Pytester) -> None:
    result = run(
        """
        import os, signal

        def test_it(flux_instance):
            os.kill(flux_instance.brokers[0].pid, signal.SIGSTOP)
            while not flux_instance.is_suspended:
                os.sched_yield()
            raise KeyError
        """,
        "--junitxml=out.xml",
        "--flux-dump=failed",
    )
    result.assert_outcomes(failed=1)
    assert "rank 0 is suspended" in (pytester.path / "out.xml").read_text()
    result.stdout.fnmatch_lines(["*rank 0 is not responding: *it is suspended"])


@pytest.mark.slow
def test_remaining_output_of_canceled_tasks_is_batched_into_events() -> None:
    """Each task leaves tens of thousands of lines in its pipe. One event per line would delay the job's cleanup."""
    conf = {"resource": {"noverify": True, "config": [{"hosts": "a", "cores": "0-99"}]}}
    with pytest_flux.start(size=1, broker="embedded", conf=conf, hosts="a") as flux:
        job = flux.submit(["yes"], num_tasks=100)
        # The pipes of six tasks hold more lines than a shell passes on one by one.
        events = flux.client.jobs.watch(job.id, path="guest.output", wait=True, timeout=60)
        assert any(event["name"] == "data" and int(event["context"]["rank"]) >= 5 for event in events)
        events.close()
        job.cancel()
        job.wait_event("clean")
        # The output has tens of megabytes, which the broker would have to encode for a lookup.
        output = flux.kvs.get(kvs_key(job.id, "guest.output"))
        assert b"y\\ny\\n" in output
