"""Time stands still until an answer is complete, but jumps while the test waits for the answer of a worker."""

from __future__ import annotations

import multiprocessing
import queue
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytest_flux import flux_instance

pytest.importorskip("time_machine")

pytestmark = pytest.mark.slow

flux = flux_instance(broker="embedded", clock="manual")


@pytest.mark.parametrize("size", [1, 2_000_000])
def test_the_first_request_of_a_thread_takes_no_time(flux, size):
    def measure():
        time.sleep(600)
        begin = time.time()
        assert len(flux.kvs.get("key")) == size
        return time.time() - begin

    flux.kvs.put("key", "x" * size)
    with flux.clock.follow():
        for _ in range(20):
            with ThreadPoolExecutor() as pool:
                assert pool.submit(measure).result(timeout=3600) == 0


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.forks
def test_the_timeout_of_a_managed_queue(flux):
    with flux.clock.follow(processes=True), multiprocessing.get_context("fork").Manager() as manager:
        begin = time.time()
        with pytest.raises(queue.Empty):
            manager.Queue().get(timeout=600)
        assert time.time() - begin == pytest.approx(600, abs=5)
