"""Under follow(), a wait takes as long as it says and always ends, and replacements behave like the originals."""

from __future__ import annotations

import gc
import io
import math
import multiprocessing
import os
import pdb  # noqa: T100
import pickle
import queue
import sched
import select
import sys
import threading
import time
from unittest import mock

import pytest

from pytest_flux import flux_instance, start
from pytest_flux.clock import thresholds
from pytest_flux.clock.following.monotonic import MonotonicClocks

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")

REAL_SLEEP = (time.sleep,)


@pytest.fixture
def clock(instance):
    with instance.clock.follow():
        yield instance.clock


@pytest.mark.slow
def test_short_sleeps_are_exact(clock):
    begin = clock.now()
    for _ in range(600):
        before = time.monotonic()
        time.sleep(0.1)
        assert 0.1 <= time.monotonic() - before < 0.100001
    assert (clock.now() - begin).total_seconds() == 60


def test_the_instance_catches_up_at_the_end(instance):
    begin = instance.clock.now()
    with instance.clock.follow():
        for _ in range(3):
            time.sleep(60)
    assert (instance.clock.now() - begin).total_seconds() == 180


def test_durations_do_not_depend_on_the_uptime():
    def durations(uptime):
        clocks = MonotonicClocks(int(uptime * 1e9), 0)
        begin = clocks.seconds(0)
        return [clocks.seconds(now) - begin for now in (1, 100_000, 3_333_333, 10**12)]

    assert durations(0.123456789) == durations(4095.987654321) == durations(31_000_000.1)


def test_threads_that_are_due_together_wake_in_order(clock):
    order = []

    def work(number):
        for _ in range(5):
            time.sleep(60)
            order.append(number)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert order == [0, 1, 2, 3] * 5


@pytest.mark.slow
def test_a_sleep_that_was_bound_earlier_ends(clock):
    scheduler, ran = sched.scheduler(time.time, *REAL_SLEEP), []
    begin = time.time()
    scheduler.enter(0.05, 1, lambda: ran.append(time.time()))
    scheduler.run()
    assert ran[0] - begin >= 0.049


@pytest.mark.slow
def test_a_loop_that_spins_until_a_deadline_ends(clock, monkeypatch):
    monkeypatch.setattr(thresholds, "WORK_GRACE", 0.05)
    deadline = time.time() + 0.05
    while time.time() < deadline:
        pass
    assert clock.now().timestamp() >= deadline


@pytest.mark.slow
def test_time_does_not_jump_over_an_unknown_wait_of_another_thread(clock):
    events = []
    thread = threading.Thread(target=lambda: events.append(select.select([], [], [], 0.3)))
    thread.start()
    time.sleep(3600)
    assert events
    thread.join()


@pytest.mark.slow
@pytest.mark.needs("exact processor time")
def test_time_jumps_while_a_thread_waits_for_the_lock_of_a_sleeping_one(clock):
    lock, begin = threading.Lock(), time.time()

    def work():
        with lock:
            time.sleep(3600)

    thread = threading.Thread(target=work)
    thread.start()
    work()
    thread.join()
    assert time.time() - begin == pytest.approx(7200, abs=60)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_process_pool_works_inside_follow(pytester, method):
    """Tasks return their results before a virtual timeout expires, with every start method.

    The test runs in a subprocess because multiprocessing keeps its servers until the interpreter exits.
    """
    script = f"""
        import concurrent.futures, multiprocessing, time, pytest_flux
        if __name__ == "__main__":
            with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow():
                with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context({method!r})) as pool:
                    assert pool.submit(time.sleep, 0.3).result(timeout=3600) is None
                    if {os.path.exists("/proc/self/wchan")}:
                        time.sleep(3600)
                    assert pool.submit(abs, -3).result(timeout=3600) == 3
    """
    assert pytester.runpython(pytester.makepyfile(script)).ret == 0


@pytest.mark.slow
def test_polling_a_pipe_takes_no_time(clock):
    reader, writer = multiprocessing.Pipe()
    begin = clock.now()
    with reader, writer:
        assert not reader.poll()
    assert clock.now() == begin


@pytest.mark.slow
@pytest.mark.needs("backend for trio")
def test_trio(clock):
    trio = pytest.importorskip("trio")
    begin = time.perf_counter()
    trio.run(trio.sleep, 0.05)
    assert time.perf_counter() - begin >= 0.05


@pytest.mark.slow
def test_replacements_are_like_builtins(clock):
    class Poller:
        now, pause = time.monotonic, time.sleep

    begin = Poller().now()
    Poller().pause(5)
    assert Poller().now() - begin == 5
    assert pickle.loads(pickle.dumps(time.sleep)) is time.sleep
    assert (time.sleep.__name__, repr(time.sleep)) == ("sleep", "<built-in function sleep>")
    for wrong, error in ((-1, ValueError), (math.nan, ValueError), (math.inf, OverflowError), ("1", TypeError)):
        with pytest.raises(error):
            time.sleep(wrong)


def test_a_mock_of_the_test_stays_in_place(instance):
    with mock.patch("time.sleep") as fake, instance.clock.follow():
        time.sleep(5)
    fake.assert_called_once_with(5)


def test_immediate_errors_of_zmq(instance):
    zmq = pytest.importorskip("zmq")
    with instance.clock.follow(), zmq.Context() as context:
        with context.socket(zmq.ROUTER) as router, context.socket(zmq.REQ) as client:
            router.setsockopt(zmq.ROUTER_MANDATORY, 1)
            with pytest.raises(zmq.ZMQError) as unreachable:
                router.send_multipart([b"gone", b"hello"])
            with pytest.raises(zmq.ZMQError) as wrong_state:
                client.recv()
        assert (unreachable.value.errno, wrong_state.value.errno) == (zmq.EHOSTUNREACH, zmq.EFSM)


@pytest.mark.slow
def test_zmq_may_be_imported_inside_the_block(pytester):
    pytest.importorskip("zmq")
    script = """
        import pytest_flux
        with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow():
            import zmq
            with zmq.Context() as context, context.socket(zmq.PULL) as socket:
                assert socket.poll(3_600_000) == 0
    """
    assert pytester.runpython(pytester.makepyfile(script)).ret == 0


def test_time_does_not_jump_over_the_child_of_an_older_fork_server(pytester):
    script = """
        import multiprocessing.forkserver, pytest_flux
        if __name__ == "__main__":
            multiprocessing.forkserver.ensure_running()
            process = multiprocessing.get_context("forkserver").Process(target=sum, args=[range(10_000_000)])
            with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow():
                process.start()
                process.join(3600)
                assert process.exitcode == 0
    """
    assert pytester.runpython(pytester.makepyfile(script)).ret == 0


@pytest.mark.slow
def test_time_stands_still_in_the_debugger(instance, clock):
    class Prompt(pdb.Pdb):
        def cmdloop(self):
            select.select([], [], [], 0.5)

    job, begin = instance.submit_mock(0.01), clock.now()
    debugger = Prompt(stdout=io.StringIO(), readrc=False, nosigint=True)
    debugger.reset()
    debugger.interaction(sys._getframe(), None)
    assert (clock.now(), job.state) == (begin, "RUN")
    job.wait()


def test_the_timer_of_pytest_timeout_stays_real(clock):
    fired = []
    namespace = {"__name__": "pytest_timeout", "timer": threading.Timer(600, fired.append, [True])}
    exec("timer.start()", namespace)
    time.sleep(3600)
    exec("timer.cancel(); timer.join()", namespace)
    assert not fired


@pytest.mark.slow
def test_an_auto_clock_waits_for_the_test():
    with start(broker="embedded", clock="auto") as flux:
        with flux.clock.follow():
            job = flux.submit_mock("1h")
            time.sleep(60)
            assert job.state == "RUN"
        assert job.wait() == 0


@pytest.mark.slow
def test_flux_executor_does_not_race_with_the_test():
    with start(broker="embedded", clock="manual", conf={"exec": {"mock": "1h"}}) as flux, flux.environ():
        job, handled = pytest.importorskip("flux.job"), []
        spec = job.JobspecV1.from_command(["work"])
        with flux.clock.follow(), job.FluxExecutor() as executor:
            begin = time.time()
            # Give the executor's thread the chance to poll before the first submission.
            select.select([], [], [], 0.02)
            future = executor.submit(spec)
            future.add_done_callback(lambda _: handled.append(select.select([], [], [], 0.02)))
            future.result()
            assert handled
            assert time.time() - begin == 3600
    # Close the executor's connection.
    executor = future = None
    gc.collect()


@pytest.mark.slow
def test_the_idle_polls_of_flux_executor_are_skipped():
    """The clock skips the executor's 26 million idle polls per month, yet a job from a callback starts on time."""
    conf = {"exec": {"mock": "30d"}}
    with start(broker="embedded", clock="manual", conf=conf) as flux, flux.environ(), flux.clock.follow():
        job = pytest.importorskip("flux.job")
        spec, begin, later = job.JobspecV1.from_command(["work"]), time.time(), queue.Queue()
        with job.FluxExecutor() as executor:
            time.sleep(86400)
            executor.submit(spec).add_done_callback(lambda _: later.put(executor.submit(spec)))
            assert later.get().result() == 0
        assert time.time() - begin == pytest.approx(61 * 86400, abs=1)
    # Close the executor's connection.
    executor = None
    gc.collect()
