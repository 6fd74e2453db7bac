"""Threads that share a handle get their responses, or an error. They never hang."""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytest_flux
from pytest_flux.embedded.bindings import turns

SHARING = """
import sys, flux, flux.job
from concurrent.futures import ThreadPoolExecutor

sys.setswitchinterval(1e-5)
handle = flux.Flux()
job = flux.job.submit(handle, flux.job.JobspecV1.from_command(["/bin/true"]))

def call(number):
    assert flux.job.result(handle, job).result == "COMPLETED"
    return handle.rpc("broker.ping", {"seq": number}).get()["seq"]

with ThreadPoolExecutor(4) as pool:
    assert list(pool.map(call, range(200))) == list(range(200))
"""
BESIDE_A_REACTOR = """
import os, threading, flux
from pytest_flux.embedded.bindings import future

future.TURN_TIMEOUT = 0.1
handle, is_running = flux.Flux(), threading.Event()
never = handle.rpc("groups.get", {"name": "empty"}, flags=flux.constants.FLUX_RPC_STREAMING)
never.then(lambda _: (never.reset(), is_running.set()))
threading.Thread(target=handle.reactor_run, daemon=True).start()
is_running.wait()
try:
    while True:
        handle.rpc("broker.ping", {}).get()
except RuntimeError as error:
    print(error, flush=True)
    os._exit(0)
"""


def _run(script):
    with pytest_flux.start(broker="embedded") as instance, instance.environ():
        return subprocess.run(["flux", "python", "-c", script], stdout=subprocess.PIPE, timeout=60, check=True).stdout


@pytest.mark.slow
def test_blocking_calls_take_turns():
    assert _run(SHARING) == b""


@pytest.mark.slow
def test_a_response_that_another_threads_reactor_drops_is_an_error():
    assert b"two threads are using one Flux handle" in _run(BESIDE_A_REACTOR)


def test_a_thread_that_cannot_get_its_turn_gives_up(monkeypatch):
    monkeypatch.setattr(turns, "TURN_TIMEOUT", 0.02)
    shared = turns.Turns()
    assert shared.take()
    assert shared.take(), "a turn is reentrant"
    with ThreadPoolExecutor(1) as other:
        assert other.submit(shared.take, 0.01).result() is False
        with pytest.raises(RuntimeError, match=r"create a flux\.Flux\(\) in each thread"):
            other.submit(shared.take).result()
        shared.end()
        shared.end()
        assert other.submit(shared.take).result()
