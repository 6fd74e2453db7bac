"""A test that holds the clock fails, even if it never enters one of our waits."""

from __future__ import annotations

import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytest_flux import ClockError, InstanceClock, flux_instance
from pytest_flux.system.unpatched import time

pytest.importorskip("time_machine")

pytestmark = pytest.mark.slow

flux = flux_instance(broker="embedded", clock="manual")


@pytest.fixture
def clock(flux):
    return InstanceClock(lambda: flux.client, timeout=2)


def test_a_blocked_read(flux, clock):
    flux.submit_mock("1h")
    ours, theirs = socket.socketpair()
    ours.settimeout(50)
    with (
        ours,
        theirs,
        clock.follow(),
        pytest.raises(ClockError, match=r"'MainThread' is waiting .*test_interruption"),
    ):
        ours.recv(1)
    assert signal.getsignal(signal.SIGURG) == signal.SIG_DFL


def spin(job):
    end = time.monotonic() + 50
    while job.state != "INACTIVE" and time.monotonic() < end:
        pass


def test_polls_without_a_pause(flux, clock):
    job = flux.submit_mock("1h")
    with clock.follow():
        with pytest.raises(ClockError, match="polls the instance without a pause"):
            spin(job)
        assert job.wait()


def test_the_handler_of_the_test_stays(clock):
    previous = signal.signal(signal.SIGURG, print)
    try:
        with clock.follow():
            assert signal.getsignal(signal.SIGURG) is print
    finally:
        assert signal.signal(signal.SIGURG, previous) is print


def test_a_poll_does_not_hide_how_long_the_test_waits(clock):
    def poll():
        while not stop.wait(1):
            pass

    stop = threading.Event()
    with clock.follow(), ThreadPoolExecutor() as pool, subprocess.Popen(["/bin/sleep", "500"]) as idle:
        pool.submit(poll)
        try:
            with pytest.raises(ClockError, match="sleep 500"):
                stop.wait(50)
        finally:
            stop.set()
            idle.kill()
