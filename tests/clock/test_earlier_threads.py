"""A thread that started before follow() either follows the clock, or a jump over it is reported."""

from __future__ import annotations

import gc
import os
import threading
import time
from concurrent import futures
from contextlib import contextmanager, nullcontext

import pytest

from pytest_flux import ClockError, _host, flux_instance
from pytest_flux.client import waiting
from pytest_flux.clock.inspection.thread_states import PASSIVE, state_of
from tests.clock.members import sees_timeouts
from tests.parity.instances import eventually

pytest.importorskip("time_machine")

needs_proc = pytest.mark.skipif(not sees_timeouts(), reason="needs /proc/PID/syscall")

instance = flux_instance(broker="embedded", clock="manual", conf={"exec": {"mock": "5m"}}, scope="module")


@pytest.fixture
def told(monkeypatch):
    texts = []
    monkeypatch.setattr(_host.current(), "report", lambda finding: texts.append(str(finding)))
    return texts


@contextmanager
def flux_executor(instance, **options):
    """Yield the functions with which to submit a five-minute job, and to shut the executor down."""
    with instance.environ():
        job = pytest.importorskip("flux.job")
        with job.FluxExecutor(**options) as executor:
            yield lambda: executor.submit(job.JobspecV1.from_command(["work"])), lambda: executor.shutdown()  # noqa: PLW0108
    # Close the executor's connections.
    executor = None
    gc.collect()


@contextmanager
def running(function, stop):
    thread = threading.Thread(target=function, name="earlier")
    thread.start()
    try:
        yield thread
    finally:
        stop()
        thread.join()


@pytest.mark.parametrize(("threads", "processes"), [(1, False), (2, True)])
def test_flux_executor_follows_each_block(instance, told, threads, processes):
    with flux_executor(instance, threads=threads) as (submit, _):
        for _ in range(2):
            with instance.clock.follow(processes=processes):
                begin, future = time.time(), submit()
                with pytest.raises(futures.TimeoutError):
                    future.result(timeout=299)
                assert (future.result(timeout=86400), time.time() - begin) == (0, pytest.approx(300, abs=1e-5))
    assert told == []


@pytest.mark.slow
def test_flux_executor_with_an_earlier_job_shuts_down_in_the_block(instance):
    with flux_executor(instance) as (submit, shutdown):
        future = submit()
        future.jobid()
        with instance.clock.follow():
            shutdown()
            assert future.result(timeout=0) == 0
            time.sleep(86400)


@pytest.mark.slow
@pytest.mark.parametrize("context", [nullcontext(), waiting.real_time], ids=["in the test", "in our code"])
def test_an_idle_flux_executor_shuts_down_without_the_clock(instance, context):
    """Shutting down an idle executor takes no virtual time. The garbage collector may trigger it anywhere."""
    with flux_executor(instance) as (_, shutdown), instance.clock.follow():
        begin = time.time()
        with context:
            shutdown()
        assert time.time() == begin


@pytest.mark.slow
def test_an_idle_flux_executor_has_no_deadlines(instance):
    with flux_executor(instance), instance.clock.follow():
        begin = time.time()
        with pytest.raises(ClockError, match="nothing more is due"):
            instance.clock.run_until(lambda: False)
        assert time.time() == begin


@pytest.mark.parametrize("has_work", [pytest.param(False, marks=needs_proc), True])
def test_a_jump_over_a_pool_is_reported_if_it_has_work(instance, told, has_work):
    with futures.ThreadPoolExecutor(1, "earlier") as pool:
        worker = pool.submit(threading.get_native_id).result()
        eventually(lambda: has_work or state_of(os.getpid(), worker) == PASSIVE, "the worker is not idle")
        with instance.clock.follow():
            done = threading.Event()
            future = pool.submit(done.wait) if has_work else None
            time.sleep(3600)
            done.set()
            assert future is None or future.result()
    assert ["thread 'earlier_0'" in text for text in told] == [True] * has_work


@pytest.mark.parametrize(("jump", "count"), [(3600, 1), (0, 0)])
def test_a_jump_over_a_real_timeout_is_reported(instance, told, jump, count):
    stop = threading.Event()
    with running(lambda: stop.wait(600), stop.set) as thread, instance.clock.follow():
        time.sleep(jump)
        time.sleep(jump)
        assert thread.is_alive()
    assert ["thread 'earlier' runs in real time" in text for text in told] == [True] * count


@pytest.mark.slow
def test_a_jump_over_a_thread_of_an_earlier_block_is_reported(instance, told):
    timer = threading.Timer(600, int)
    for start in (timer.start, int):
        with instance.clock.follow():
            start()
            time.sleep(60)
    timer.cancel()
    timer.join()
    assert [timer.name in text for text in told] == [True]


@pytest.mark.slow
def test_only_the_threads_of_tests_are_reported(pytester):
    start = "threading.Thread(target=time.sleep, args=[600], name={!r}, daemon=True).start()"
    pytester.makeconftest(f"import threading, time\ndef pytest_sessionstart(): {start.format('of-plugin')}")
    pytester.makepyfile(f"""
        import threading, time, pytest
        @pytest.mark.flux(broker="embedded", clock="manual")
        def test_jump(flux_instance):
            {start.format("of-test")}
            with flux_instance.clock.follow():
                time.sleep(60)
    """)
    output = pytester.runpytest_subprocess().stdout.str()
    assert (output.count("jumped while"), "thread 'of-test'" in output) == (1, True)
