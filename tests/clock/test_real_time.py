"""What stays in real time, according to docs/clock.rst and docs/architecture/time.rst."""

from __future__ import annotations

import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytest_flux import JobTimeout, flux_instance
from pytest_flux.system import unpatched

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", conf={"exec": {"kill-timeout": "0.2s"}}, scope="module")

SECONDS = 0.2
YEAR_2020 = 1_577_836_800


@pytest.fixture
def flux(instance):
    with instance.environ(), instance.clock.follow():
        yield instance


def held_lock():
    lock = threading.Lock()
    lock.acquire()
    assert not lock.acquire(timeout=SECONDS)


def silent_socket():
    one, other = socket.socketpair()
    one.settimeout(SECONDS)
    with one, other, pytest.raises(TimeoutError):
        one.recv(1)


def bound_sleep(sleep=time.sleep):
    sleep(SECONDS)


@pytest.mark.slow
@pytest.mark.parametrize(
    "wait",
    [
        held_lock,
        silent_socket,
        bound_sleep,
        pytest.param(lambda: select.select([], [], [], SECONDS), id="select"),
        pytest.param(lambda: subprocess.run(["/bin/sleep", str(SECONDS)], check=True), id="other process"),
    ],
)
def test_unpatched_waits_take_real_time(flux, wait):
    """Virtual time advances no faster than real time during such a wait."""
    job = flux.submit_mock("1h")
    real, virtual = unpatched.time.monotonic(), time.monotonic()
    wait()
    virtual, real = time.monotonic() - virtual, unpatched.time.monotonic() - real
    assert real >= SECONDS * 0.99
    assert virtual <= real
    job.cancel()


@pytest.mark.slow
@pytest.mark.tools
def test_uvloop_sleeps_in_real_time(pytester):
    """The test runs in a subprocess because libuv never closes its signal pipe."""
    pytest.importorskip("uvloop")
    script = """
        import asyncio, os, time, pytest_flux, uvloop
        with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow():
            flux.submit_mock("1h")
            real, virtual = os.times().elapsed, time.time()
            uvloop.run(asyncio.sleep(0.3))
            assert 0.28 <= os.times().elapsed - real >= time.time() - virtual
    """
    assert pytester.runpython(pytester.makepyfile(script)).ret == 0


def test_file_times(flux, tmp_path):
    (tmp_path / "file").touch()
    assert time.time() < YEAR_2020 < (tmp_path / "file").stat().st_mtime


def test_the_clocks_of_other_processes(flux):
    assert int(subprocess.check_output(["date", "+%s"])) > YEAR_2020
    assert int(flux.submit(["date", "+%s"]).output().stdout) < YEAR_2020
    assert (
        int(flux.submit([sys.executable, "-c", "import time; print(int(time.time()))"]).output().stdout) > YEAR_2020
    )


@pytest.mark.slow
def test_the_timeout_command(flux):
    if shutil.which("timeout") is None:
        pytest.skip("needs timeout(1)")
    assert subprocess.run(["timeout", "600", "sleep", "1h"], check=False).returncode == 124


def test_alarms(flux):
    previous = signal.setitimer(signal.ITIMER_REAL, 1000)
    try:
        time.sleep(3600)
        assert signal.getitimer(signal.ITIMER_REAL)[0] > 0
    finally:
        signal.setitimer(signal.ITIMER_REAL, *previous)


@pytest.mark.slow
def test_earlier_threads(instance):
    def nap():
        begin = unpatched.time.monotonic()
        time.sleep(1)
        return unpatched.time.monotonic() - begin

    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        with instance.clock.follow():
            assert pool.submit(nap).result() >= 1
            assert pool.submit(time.time).result() < YEAR_2020


def test_our_own_timeouts(flux):
    job, begin = flux.submit(["sleep", "inf"]), unpatched.time.monotonic()
    with pytest.raises(JobTimeout):
        job.wait(timeout=SECONDS)
    assert unpatched.time.monotonic() - begin >= SECONDS
    job.cancel()


@pytest.mark.slow
def test_the_kill_timeout(flux):
    job = flux.submit("trap '' TERM; sleep inf")
    time.sleep(1)
    real, virtual = unpatched.time.monotonic(), time.time()
    job.cancel()
    job.wait()
    assert unpatched.time.monotonic() - real >= SECONDS
    assert time.time() == virtual
