"""Polling loops under ``follow(stretch=...)``, and the explanation that suggests the option."""

from __future__ import annotations

import asyncio
import importlib
import re
import sched
import subprocess
import sys
import time
from pathlib import Path

import pytest

from pytest_flux import _host, flux_instance
from pytest_flux.clock import thresholds
from pytest_flux.clock.driving.patches import movers
from tests.capabilities import require
from tests.findings.support import avoids, produces, recorded

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")

JOBS = ["flux", "jobs", "-n"]


@pytest.fixture
def flux(instance, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with instance.environ():
        yield instance


async def list_jobs_with_asyncio():
    process = await asyncio.create_subprocess_exec(*JOBS, stdout=subprocess.PIPE)
    return (await process.communicate())[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stretch", "interval", "list_jobs"),
    [
        (True, 0.5, lambda: subprocess.check_output(JOBS)),
        ("5s", 5, lambda: subprocess.check_output(JOBS, timeout=30)),
        ("5s", 1, lambda: asyncio.run(list_jobs_with_asyncio())),
    ],
    ids=["True", "timeout", "asyncio"],
)
def test_a_command_that_only_reads_is_no_event(flux, stretch, interval, list_jobs):
    with flux.clock.follow(stretch=stretch):
        job = flux.submit_mock("1d")
        for _ in range(150):
            time.sleep(interval)
        start = time.time()
        for _ in range(3):
            assert list_jobs()
            time.sleep(interval)
        assert time.time() - start == pytest.approx(180)
        for change in (["kvs", "put", "a=1"], ["kvs", "unlink", "a"], ["cancel", str(job.id)]):
            subprocess.run(["flux", *change], check=True)
            start = time.time()
            time.sleep(interval)
            assert time.time() - start == pytest.approx(interval, abs=0.01)
            for _ in range(150):
                time.sleep(interval)


@pytest.mark.slow
@pytest.mark.heavy
def test_a_shell_loop_needs_few_polls_and_sees_the_end_in_time(flux):
    script = 'for n in $(seq 400); do [ -n "$(flux jobs -n)" ] || break; sleep 1; done; echo $n'
    with flux.clock.follow(stretch="5s"), recorded() as found:
        subprocess.run("sleep 1; sleep 1", shell=True, check=True)
        assert not found
        start, _ = time.time(), flux.submit_mock(1000.5)
        assert int(subprocess.check_output(["sh", "-c", script])) < 200
        assert 1000.5 <= time.time() - start <= 1001.6
        assert {each.code for each in found} == {"waits-stretched"}


@pytest.mark.slow
@pytest.mark.parametrize("writer", ["stand-in", "shell", "test"])
def test_another_process_needs_few_polls_and_sees_the_end_in_time(flux, writer):
    script = "import os, time\nn = 0\nwhile not os.path.exists('done'): time.sleep(1); n += 1\nprint(n)"
    with flux.clock.follow(stretch="5s", processes=True):
        start = time.time()
        with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE) as tool:
            if writer == "stand-in":
                flux.program("app", takes="2h", writes={"done": ""})
                flux.submit(["app"], cwd=Path.cwd())
            elif writer == "shell":
                subprocess.run("sleep 2h; : > done", shell=True, check=True)
            else:
                time.sleep(7200)
                Path("done").touch()
            assert int(tool.communicate()[0]) < 300
        assert 7200 <= time.time() - start <= 7201.1


def test_a_command_after_long_sleeps_is_an_event_under_true(flux):
    with flux.clock.follow(stretch=True):
        time.sleep(600)
        time.sleep(600)
        subprocess.check_output(JOBS)
        start = time.time()
        time.sleep(0.5)
        assert time.time() - start == pytest.approx(0.5, abs=0.01)


@pytest.mark.parametrize(("stretch", "is_on"), [(None, False), (0, False), ("", False), (1, True)])
def test_other_truth_values_count_as_booleans(flux, stretch, is_on):
    def is_stretched(interval):
        start = time.time()
        for _ in range(150):
            time.sleep(interval)
        return time.time() - start > 151 * interval

    with flux.clock.follow(stretch=stretch):
        assert (is_stretched(0.5), is_stretched(1)) == (is_on, False)


@pytest.mark.parametrize("stretch", ["fast", -1, "inf", "2d", [5]])
def test_an_invalid_value_is_rejected(flux, stretch):
    message = re.escape(f"invalid stretch {stretch!r}: expected")
    with pytest.raises((TypeError, ValueError), match=message), flux.clock.follow(stretch=stretch):
        pass


@pytest.mark.slow
def test_the_command_takes_a_duration(flux):
    script = "import time\nfor _ in range(150): start = time.time(); time.sleep(2)\nprint(round(time.time() - start))"
    assert flux.run(["flux", "clock", "follow", "--stretch=2s", sys.executable, "-c", script]).stdout == "60\n"


def time_out_in_asyncio(poll, interval, timeout):
    async def loop(interval):
        while True:
            poll()
            await asyncio.sleep(interval)

    async def main():
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.gather(loop(interval), loop(interval / 3)), timeout)

    asyncio.run(main())


def time_out_in_trio(poll, interval, timeout):
    require("backend for trio")
    trio = pytest.importorskip("trio")

    async def main():
        with trio.move_on_after(timeout):
            while True:
                poll()
                await trio.sleep(interval)

    trio.run(main)


def time_out_in_sched(poll, interval, timeout):
    scheduler = sched.scheduler(time.monotonic, time.sleep)

    def repeat():
        poll()
        scheduler.enter(interval, 0, repeat)

    repeat()
    scheduler.enter(timeout, 0, lambda: scheduler.cancel(*scheduler.queue))
    scheduler.run()


def time_out_in_the_reactor(poll, interval, timeout):
    handle = importlib.import_module("flux").Flux()
    polling = handle.timer_watcher_create(interval, lambda *_: poll(), repeat=interval)
    with polling, handle.timer_watcher_create(timeout, lambda *_: handle.reactor_stop()):
        handle.reactor_run()


@pytest.mark.slow
@pytest.mark.parametrize("run", [time_out_in_asyncio, time_out_in_trio, time_out_in_sched, time_out_in_the_reactor])
@pytest.mark.parametrize(("stretch", "interval"), [("5s", 4), (True, 0.5)])
@pytest.mark.usefixtures("flux_python")
def test_an_event_loop_does_not_oversleep_a_longer_timer(flux, run, stretch, interval):
    polls = []
    with flux.clock.follow(stretch=stretch):
        start = time.time()
        run(lambda: polls.append(1), interval, 7200)
        assert time.time() - start == pytest.approx(7200, abs=0.01)
    assert len(polls) < 600


def test_a_short_timeout_is_no_poll(flux):
    async def main():
        for _ in range(200):
            await asyncio.sleep(0.5)
        start = time.time()
        timeout = asyncio.ensure_future(asyncio.sleep(3))
        while not timeout.done():
            await asyncio.wait([timeout], timeout=0.5)
        return time.time() - start

    with flux.clock.follow(stretch="5s"):
        assert asyncio.run(main()) == pytest.approx(3, abs=0.01)


def count_to(number):
    return f"import time\nfor _ in range({number}): time.sleep(1)"


@pytest.mark.slow
@produces("waits-stretched")
@avoids("waits-stretched")
@pytest.mark.parametrize("kind", ["thread", "member"])
def test_stretching_is_reported_as_soon_as_it_happens(flux, kind):
    with flux.clock.follow(stretch="5s", processes=kind == "member"):
        for times, expected in [(3, set()), (103, {"waits-stretched"}), (0, set())]:
            with recorded() as found:
                if kind == "thread":
                    exec(count_to(times), {})
                else:
                    subprocess.run([sys.executable, "-c", count_to(times)], check=True)
            assert {each.code for each in found} == expected


@pytest.mark.slow
def test_the_command_reports_stretching_to_the_test(flux, capfd):
    with recorded() as found:
        subprocess.run(["flux", "clock", "follow", "--stretch=5s", sys.executable, "-c", count_to(103)], check=True)
    assert ([each.code for each in found], capfd.readouterr().err) == (["waits-stretched"], "")


TOOL = """\
import asyncio, sys, time
async def poll():
    for _ in range(40):
        await asyncio.sleep(INTERVAL)
time.sleep(600)
if IS_ASYNC:
    asyncio.run(poll())
for _ in range(0 if IS_ASYNC else 40):
    time.sleep(INTERVAL)
"""


@pytest.mark.parametrize(
    ("stretch", "interval", "is_async", "line"),
    [(False, 30, False, 9), ("5s", 30, False, 9), ("5s", 120, True, 4), (True, 30, False, 9)],
)
def test_a_loop_that_moves_time_by_itself_is_named(flux, stretch, interval, is_async, line):
    with flux.clock.follow(stretch=stretch):
        job = flux.submit_mock("1d")
        exec(compile(TOOL, "tool.py", "exec"), {"INTERVAL": interval, "IS_ASYNC": is_async})
        finding = movers[0].crawl.explain(is_stuck=True)
        job.wait()
        assert movers[0].crawl.explain(is_stuck=True) is None
    assert re.search(f'the loop at tool.py:{line} has polled 4. times.*stretch="{interval}s".*can hide', str(finding))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["thread", "shell", "member"])
def test_the_notice_names_the_loop_and_the_option(flux, monkeypatch, capsys, kind):
    monkeypatch.setattr(thresholds, "NOTICE", 0)
    monkeypatch.setattr(thresholds, "CRAWLING_JUMPS", 3)
    with flux.clock.follow(processes=kind == "member"):
        job = flux.submit_mock("1h")
        if kind == "shell":
            subprocess.run("for n in 1 2 3 4 5 6; do sleep 10; done", shell=True, check=True)
        elif kind == "member":
            script = "import os, time\nfor _ in range(6): os.system('true'); time.sleep(10)"
            subprocess.run([sys.executable, "-c", script], check=True)
        else:
            for _ in range(6):
                subprocess.check_output(JOBS)
                time.sleep(10)
        job.wait()
    name = {
        "thread": r"the loop at .*test_polling.py:\d+",
        "shell": r"process \d+ \(sh .*",
        "member": r"the loop at <string>:2 in process \d+ \(python.*",
    }
    assert re.search(f'because {name[kind]} has polled 3 times.*stretch="10s"', capsys.readouterr().err)


@pytest.mark.slow
def test_outside_pytest_the_notice_needs_a_terminal(flux, monkeypatch, capfd):
    monkeypatch.setattr(thresholds, "NOTICE", 0)
    monkeypatch.setattr(thresholds, "CRAWLING_JUMPS", 3)
    monkeypatch.setattr(_host.current(), "takes_findings", False)
    with flux.clock.follow():
        job = flux.submit_mock("1h")
        subprocess.run("for n in 1 2 3 4 5 6; do sleep 10; done", shell=True, check=True)
        job.wait()
    assert "has polled" not in capfd.readouterr().err
