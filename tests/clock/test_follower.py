"""The code of this process in the time of an instance: clocks, sleeps, threads, and programs that it starts."""

from __future__ import annotations

import asyncio
import multiprocessing.connection
import queue
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from time import monotonic, sleep
from unittest import mock

import pytest

from pytest_flux import flux_instance, start
from pytest_flux.clock.driving.patches import interrupt
from pytest_flux.clock.following.threads import has_unfollowed_thread
from pytest_flux.faults import NothingDue
from pytest_flux.instance import job_sync
from pytest_flux.instance.flux_instance import FluxInstance

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")


def now() -> datetime:
    return datetime.now(UTC)


@pytest.mark.slow
def test_follow_patches_the_time_functions_and_restores_them(instance: FluxInstance) -> None:
    """Inside ``follow()``, even functions that were imported with ``from time import ...`` use the virtual clock."""
    real, clocks = time.time(), (time.sleep, threading.Thread.start)
    with instance.clock.follow():
        begin, started = now(), monotonic()
        assert begin == instance.clock.now()
        sleep(3600.25)
        assert (now() - begin).total_seconds() == 3600.25
        assert monotonic() - started == pytest.approx(3600.25)
        assert instance.clock.now() == now()
        instance.clock.advance("1h")
        assert (now() - begin).total_seconds() == 7200.25
    assert real <= time.time() < real + 3600
    assert clocks == (time.sleep, threading.Thread.start)


@pytest.mark.slow
def test_monotonic_clocks_never_go_back(instance: FluxInstance) -> None:
    with instance.clock.follow():
        sleep(7200)
        inside = monotonic(), time.perf_counter(), time.monotonic_ns()
    with ThreadPoolExecutor(1) as pool:
        assert 0 <= pool.submit(monotonic).result() - inside[0] < 60
    assert 0 <= time.perf_counter() - inside[1] < 60
    assert 0 <= time.monotonic_ns() - inside[2] < 60e9
    with instance.clock.follow():
        assert 0 <= monotonic() - inside[0] < 60


@pytest.mark.slow
def test_a_clock_that_the_block_has_not_read_measures_real_time(instance: FluxInstance) -> None:
    begin = monotonic(), time.perf_counter()
    with instance.clock.follow(), suppress(queue.Empty):
        queue.Queue().get(timeout=7200)
    assert monotonic() - begin[0] < 600
    with instance.clock.follow():
        sleep(7200)
        monotonic()
    assert time.perf_counter() - begin[1] < 600


@pytest.mark.slow
def test_another_instance_keeps_its_time_to_itself(instance: FluxInstance) -> None:
    with (
        start(broker="embedded", clock="manual", attrs={"clock.start": "2030-01-01"}) as other,
        instance.clock.follow(),
    ):
        begin = now()
        other.clock.advance("8h")
        assert now() == begin


@pytest.mark.slow
def test_time_does_not_jump_over_a_wait_for_another_instance(instance: FluxInstance) -> None:
    with start(broker="embedded") as other, instance.clock.follow():
        instance.submit_mock("1h")
        begin = time.time()
        assert other.submit(["/bin/sleep", "0.3"]).wait() == 0
        assert time.time() - begin < 60
        instance.cancel_all()


@pytest.mark.slow
def test_a_poll_that_cannot_have_a_new_answer_sends_no_request(instance: FluxInstance, monkeypatch) -> None:
    asked, progress = [], job_sync.progress
    monkeypatch.setattr(job_sync, "progress", lambda *arguments: asked.append(1) or progress(*arguments))
    with instance.clock.follow():
        job, polls = instance.submit_mock("1h"), 0
        while job.state != "INACTIVE":
            sleep(1)
            polls += 1
        assert polls == 3600
        assert len(asked) < 1000
        job = instance.submit_mock("1h")
        for _ in range(5):
            sleep(1)
            assert job.state == "RUN"
        job.cancel()
        assert job.state == "INACTIVE"


@pytest.mark.slow
def test_a_finalizer_may_wait_at_any_point_of_a_wait(instance: FluxInstance) -> None:
    """A finalizer that blocks on another thread during ``sleep()`` causes no deadlock, wherever it interrupts.

    A profile function simulates the garbage collector.
    """
    requests, served = queue.Queue(), []

    def serve() -> None:
        while done := requests.get():
            sleep(1)
            served.append(done.set())

    def finalize(_frame, event, _argument) -> None:
        nonlocal countdown
        countdown -= event == "call"
        if event == "call" and countdown == 0:
            requests.put(done := threading.Event())
            done.wait()

    with instance.clock.follow():
        (server := threading.Thread(target=serve, daemon=True)).start()
        for point in range(1, 40):
            countdown, begin = point, monotonic()
            sys.setprofile(finalize)
            sleep(60)
            sys.setprofile(None)
            assert 60 <= monotonic() - begin < 62
        requests.put(None)
        server.join()
    assert len(served) > 10


def test_a_thread_is_not_ours_because_of_its_name() -> None:
    stop = threading.Event()
    thread = threading.Thread(target=stop.wait, args=[60], name="flux-poller")
    thread.start()
    try:
        assert has_unfollowed_thread(
            [mock.Mock(ident=each.ident) for each in threading.enumerate() if each != thread]
        )
    finally:
        stop.set()
        thread.join()


def test_a_tool_that_polls_sees_each_minute(instance: FluxInstance) -> None:
    with instance.clock.follow():
        job, polls = instance.submit_mock("2h", nodes=1), 0
        while job.state != "INACTIVE":
            sleep(60)
            polls += 1
        assert polls == 120
        assert instance.submit_mock("1h").wait() == 0
        assert now().timestamp() == job.info()["t_inactive"] + 3600


@pytest.mark.slow
def test_stretch_lengthens_short_polling_sleeps(instance: FluxInstance) -> None:
    """A 10 ms loop polls fewer than 2,000 times in 12 idle hours, even if another thread polls every 5 seconds."""
    with instance.clock.follow(stretch=True):
        end, looks = monotonic() + 12 * 3600, 0

        def look() -> None:
            while monotonic() < end:
                sleep(5)

        thread = threading.Thread(target=look)
        thread.start()
        while monotonic() < end:
            sleep(0.01)
            looks += 1
            assert looks < 2000
        thread.join()


@pytest.mark.slow
def test_sleeps_of_one_second_are_not_stretched(instance: FluxInstance) -> None:
    with instance.clock.follow(stretch=True):
        begin = now()
        for _ in range(2000):
            sleep(1)
        assert now() - begin == timedelta(seconds=2000)


def test_threads(instance: FluxInstance) -> None:
    with instance.clock.follow():
        begin, results = now(), queue.Queue[float]()

        def work(hours: float) -> None:
            sleep(hours * 3600)
            results.put((now() - begin).total_seconds() / 3600)

        with ThreadPoolExecutor(3) as pool:
            futures = [pool.submit(work, hours) for hours in (3, 1, 2)]
            assert [results.get(timeout=86400) for _ in futures] == [1, 2, 3]
        thread = threading.Thread(target=work, args=(10,))
        thread.start()
        thread.join(timeout=3600)
        assert thread.is_alive()
        thread.join()
        assert results.get() == 13
        with pytest.raises(queue.Empty):
            results.get(timeout=3600)
        assert (now() - begin).total_seconds() == 14 * 3600


@pytest.mark.slow
def test_a_thread_started_inside_follow_can_finish_after_the_block(instance: FluxInstance) -> None:
    """Its timeouts must still expire, although its virtual deadlines are hours ahead of the real clock."""
    stop, nothing = threading.Event(), queue.Queue[None]()

    def work() -> None:
        while not stop.is_set():
            with suppress(queue.Empty):
                nothing.get(timeout=0.1)

    thread = threading.Thread(target=work, daemon=True)
    with instance.clock.follow():
        thread.start()
        sleep(3600)
    stop.set()
    thread.join(timeout=30)
    assert not thread.is_alive()


@pytest.mark.slow
def test_the_end_of_the_block_does_not_end_a_wait(instance: FluxInstance) -> None:
    soon, late = threading.Event(), threading.Event()
    timers = [threading.Timer(10.2, soon.set), threading.Timer(3600, late.set)]
    with instance.clock.follow():
        for timer in timers:
            timer.start()
        sleep(10)
    assert soon.wait(30)
    assert not late.is_set()
    # Joining the thread must not take the hour.
    timers[1].join()
    assert late.is_set()


def test_an_error_during_thread_start_leaves_the_clock_patched(instance: FluxInstance) -> None:
    """The thread still runs in virtual time, and ``time.sleep`` is restored only when ``follow()`` exits."""
    original = time.sleep
    with instance.clock.follow():
        thread = threading.Thread(target=sleep, args=(3600,))
        begin = now()
        interrupt(ConnectionError("the instance has ended"))
        with suppress(ConnectionError):
            thread.start()
            # If the thread began before we waited for it, this wait gets the error.
            thread.join()
        thread.join()
        assert now() - begin == timedelta(hours=1)
        assert time.sleep is not original
    assert time.sleep is original


def test_asyncio(instance: FluxInstance) -> None:
    async def work() -> None:
        await asyncio.gather(*(asyncio.sleep(hours * 3600) for hours in range(5)))
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), 3600)

    with instance.clock.follow():
        begin = now()
        asyncio.run(work())
        assert (now() - begin).total_seconds() == pytest.approx(5 * 3600, abs=1)


@pytest.mark.needs("exact processor time")
def test_zmq_polls_and_receive_timeouts_use_virtual_time(instance: FluxInstance) -> None:
    """pyzmq blocks in C code, not in the standard library's functions."""
    zmq = pytest.importorskip("zmq")
    with instance.clock.follow(), zmq.Context() as context:
        begin, server, client = now(), context.socket(zmq.PAIR), context.socket(zmq.PAIR)

        def answer() -> None:
            sleep(3600)
            client.send(client.recv() + b" and answer")
            client.close()

        thread = threading.Thread(target=answer)
        thread.start()
        port = server.bind_to_random_port("tcp://127.0.0.1")
        client.connect(f"tcp://127.0.0.1:{port}")
        server.send(b"question")
        assert server.poll(600_000) == 0
        assert now() - begin == timedelta(minutes=10)
        assert server.recv() == b"question and answer"
        assert now() - begin == timedelta(hours=1)
        thread.join()
        server.setsockopt(zmq.RCVTIMEO, 3_600_000)
        with pytest.raises(zmq.Again):
            server.recv()
        assert now() - begin == timedelta(hours=2)
        server.close()


@pytest.mark.slow
def test_time_stops_while_a_subprocess_starts_and_advances_while_it_waits_for_a_job(instance: FluxInstance) -> None:
    with instance.clock.follow():
        begin = now()
        jobid = subprocess.check_output(["flux", "submit", "--mock=5h", "true"], env=instance.env, text=True).strip()
        assert now() == begin
        subprocess.run(
            ["flux", "job", "wait-event", jobid, "clean"], env=instance.env, check=True, capture_output=True
        )
        sleep(1)
        assert (now() - begin).total_seconds() == 5 * 3600 + 1


@pytest.mark.slow
def test_multiprocessing_wait_times_out_in_virtual_time(instance: FluxInstance) -> None:
    """``multiprocessing`` retries until the clock is strictly later than its deadline."""
    reader, _writer = multiprocessing.Pipe()
    with instance.clock.follow():
        begin = monotonic()
        assert not any(multiprocessing.connection.wait([reader], seconds) for seconds in range(1, 50))
        assert monotonic() - begin == pytest.approx(sum(range(1, 50)))


@pytest.mark.slow
@pytest.mark.forks
def test_a_forked_process_lives_in_real_time(instance: FluxInstance) -> None:
    def work() -> None:
        with ThreadPoolExecutor() as pool:
            pool.submit(sleep, 0.001).result()
        sys.exit(now().year == 2000)

    with instance.clock.follow():
        process = multiprocessing.get_context("fork").Process(target=work)
        process.start()
        process.join(30)
        process.kill()
        assert process.exitcode == 0


@pytest.mark.slow
def test_a_wait_without_end_fails(instance: FluxInstance) -> None:
    with instance.clock.follow(), pytest.raises(NothingDue, match="nothing more is due"):
        threading.Event().wait()


@pytest.mark.slow
def test_idle_pool_threads_do_not_block_the_clock(instance: FluxInstance) -> None:
    """With an idle pool from before ``follow()``, an endless wait raises NothingDue instead of hanging."""
    with ThreadPoolExecutor(2) as pool:
        with instance.clock.follow():
            assert pool.submit(now).result().year == 2000
            with pytest.raises(NothingDue):
                threading.Event().wait()
        assert pool.submit(now).result().year > 2000


@pytest.mark.slow
def test_one_instance_at_a_time(instance: FluxInstance) -> None:
    with start(broker="embedded", clock="manual") as other, instance.clock.follow():
        with instance.clock.follow():
            sleep(3600)
        begin = now()
        sleep(3600)
        assert (now() - begin).total_seconds() == 3600
        with pytest.raises(RuntimeError, match="already follows the clock"):
            other.clock.follow().__enter__()


@pytest.mark.slow
def test_each_wait_fails_after_the_end_of_the_instance() -> None:
    """After rank 0 has died, waits in ``follow()`` raise ConnectionError, so that retry loops cannot hang."""
    with start(broker="embedded", clock="manual") as flux, flux.clock.follow():
        flux.brokers[0].kill()
        flux.brokers[0].wait()
        for _ in range(3):
            with pytest.raises(ConnectionError):
                sleep(60)
        with pytest.raises(ConnectionError):
            queue.Queue[None]().get(timeout=60)
