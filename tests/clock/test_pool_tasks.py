"""The tasks of a thread pool follow the clock, even if its threads are from an earlier block."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytest_flux import flux_instance

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")


@pytest.fixture
def pool(instance):
    """A pool whose two threads have been started."""
    with ThreadPoolExecutor(2) as pool:
        with instance.clock.follow():
            list(pool.map(threading.Barrier(2).wait, [None, None]))
        yield pool


def nap(seconds):
    time.sleep(seconds)
    return time.time()


@pytest.mark.parametrize("processes", [False, True])
def test_tasks_start_on_time_and_queue_for_a_free_thread(instance, pool, processes):
    submit = pool.submit
    for _ in range(2):
        with instance.clock.follow(processes=processes):
            begin, tasks = time.time(), [submit(nap, 10) for _ in range(5)]
            time.sleep(3600)
            assert sorted(round(task.result(0) - begin) for task in tasks) == [10, 10, 20, 20, 30]


@pytest.mark.slow
def test_time_waits_for_a_thread_that_is_slow_to_take_its_task(instance):
    inside = threading.Event()
    with ThreadPoolExecutor(1, initializer=lambda: inside.wait() and time.sleep(0.2)) as pool:
        with instance.clock.follow():
            pool.submit(int).cancel()
        with instance.clock.follow():
            begin, task = time.time(), pool.submit(time.time)
            inside.set()
            time.sleep(3600)
            assert task.result() == begin


@pytest.mark.slow
def test_time_does_not_move_while_a_pool_shuts_down(instance, pool):
    with instance.clock.follow():
        begin, timer = time.time(), threading.Timer(3600, int)
        timer.start()
        pool.submit(nap, 10)
        pool.shutdown()
        timer.cancel()
        assert round(time.time() - begin) == 10
        timer.join()


@pytest.mark.slow
def test_an_earlier_task_keeps_its_real_timeout(instance, pool):
    stop, started = threading.Event(), threading.Event()

    def serve():
        started.set()
        return stop.wait(60)

    server = pool.submit(serve)
    started.wait()
    with instance.clock.follow():
        begin = time.time()
        assert [round(end - begin) for end in pool.map(nap, [40, 40], timeout=100)] == [40, 80]
    stop.set()
    assert server.result()
