"""Inside follow(), the calls that move the clock stop for the test's threads and programs."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta

import pytest

from pytest_flux import ClockError, _host, flux_instance, start

pytest.importorskip("time_machine")

pytestmark = pytest.mark.slow

# Threads get a quarter of the timeout, and an overloaded machine needs more than 15 s for 650 thread switches.
instance = flux_instance(broker="embedded", clock="manual", timeout=240)

MOVES = {
    "advance": lambda flux, _: flux.clock.advance("2h"),
    "advance_to": lambda flux, _: flux.clock.advance_to(flux.clock.now() + timedelta(hours=2)),
    "run_until": lambda flux, job: flux.clock.run_until(lambda: job.state == "INACTIVE", limit="2h"),
    "wait_all": lambda flux, _: flux.wait_all(),
}
each_move = pytest.mark.parametrize("move", MOVES)


@pytest.fixture
def flux(instance):
    with instance.environ(), instance.clock.follow():
        yield instance


@contextmanager
def ticking(interval):
    ticks, stop, begin = [], threading.Event(), time.time()

    def tick():
        while not stop.wait(interval):
            ticks.append(round(time.time() - begin, 3))

    with ThreadPoolExecutor() as pool:
        pool.submit(tick)
        try:
            yield ticks
        finally:
            stop.set()


def check_watchdog(flux, move):
    job, begin = flux.submit_mock("1h"), time.time()
    watchdog = threading.Timer(600, subprocess.call, [["flux", "cancel", str(job)]])
    watchdog.start()
    MOVES[move](flux, job)
    assert (job.status, job.runtime) == ("CANCELED", timedelta(minutes=10))
    assert time.time() - begin == pytest.approx(7200 if "advance" in move else 600)
    watchdog.join()


@each_move
def test_a_thread_cancels_a_job_in_time(flux, move):
    check_watchdog(flux, move)


@each_move
@pytest.mark.heavy
def test_a_thread_has_its_turn_beside_one_that_holds_the_clock(flux, move):
    ours, theirs = socket.socketpair()
    with theirs, ThreadPoolExecutor() as pool, ours:
        pool.submit(theirs.recv, 1)
        check_watchdog(flux, move)


@each_move
def test_a_program_cancels_a_job_in_time(flux, move):
    job = flux.submit_mock("1h")
    with subprocess.Popen(f"sleep 5m; sleep 5m; flux cancel {job}", shell=True):
        MOVES[move](flux, job)
    assert (job.status, job.runtime) == ("CANCELED", timedelta(minutes=10))


@each_move
@pytest.mark.parametrize("interval", [600, 0.5])
def test_a_thread_misses_no_poll(flux, move, interval):
    with ticking(interval) as ticks:
        MOVES[move](flux, flux.submit_mock("1h"))
    count = int((7200 if "advance" in move else 3600) / interval)
    assert ticks == [interval * (number + 1) for number in range(count)]


def test_a_thread_meets_the_condition(flux):
    with ticking(1) as ticks:
        flux.clock.run_until(lambda: len(ticks) >= 3)
    assert ticks == [1, 2, 3]


def test_advance_still_moves_past_a_real_sleep(flux):
    job = flux.submit([sys.executable, "-c", "import time; time.sleep(86400)"], time_limit="50m")
    with ticking(1200) as ticks:
        flux.clock.advance("1h")
    assert (job.wait(), ticks) == ("TIMEOUT", [1200, 2400, 3600])


@pytest.mark.parametrize("processes", [False, True])
def test_nothing_is_due_beside_an_idle_worker(flux, processes):
    with flux.clock.follow(processes=processes), ThreadPoolExecutor() as pool:
        pool.submit(int).result()
        with pytest.raises(ClockError, match="nothing more is due"):
            flux.clock.run_until(lambda: False)


def test_endless_polls_are_skipped_and_reported(monkeypatch):
    codes = []
    with start(broker="embedded", clock="manual", timeout=8) as flux, flux.clock.follow(), ticking(0.1):
        monkeypatch.setattr(_host.current(), "report", lambda finding: codes.append(finding.code))
        begin = flux.clock.now()
        assert flux.clock.advance("365d") - begin == timedelta(days=365)
    assert codes == ["clock-jumped"]


@each_move
def test_another_thread_moves_the_clock(flux, move):
    with ThreadPoolExecutor() as pool:
        moving = pool.submit(MOVES[move], flux, job := flux.submit_mock("1h"))
        time.sleep(600)
        assert (job.state, moving.done()) == ("RUN", False)
        moving.result()
    assert job.status == "COMPLETED"


@pytest.mark.parametrize("processes", [False, True])
def test_several_threads_move_the_clock(flux, processes):
    def run_job(seconds):
        MOVES["run_until"](flux, flux.submit_mock(seconds))
        return round(time.time() - begin)

    def advance(seconds):
        return round(flux.clock.advance(seconds).timestamp() - begin)

    with flux.clock.follow(processes=processes), ThreadPoolExecutor() as pool:
        begin = time.time()
        futures = [pool.submit(run_job, 3600), pool.submit(advance, 600), pool.submit(advance, 5000)]
        assert [future.result() for future in futures] == [3600, 600, 5000]


def test_a_thread_that_moves_the_clock_outlives_the_block(instance):
    with ThreadPoolExecutor() as pool:
        with instance.clock.follow():
            job, waiting = instance.submit_mock("1h"), pool.submit(instance.wait_all)
            time.sleep(600)
        waiting.result(60)
    assert job.status == "COMPLETED"
