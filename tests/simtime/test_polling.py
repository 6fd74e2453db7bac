"""Polling loops under ``follow(stretch=...)``, and the explanation that suggests the option."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from pytest_flux import _host, flux_instance
from pytest_flux.simtime import thresholds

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
def test_a_shell_loop_needs_few_polls_and_sees_the_end_in_time(flux):
    script = 'for n in $(seq 400); do [ -n "$(flux jobs -n)" ] || break; sleep 1; done; echo $n'
    with flux.clock.follow(stretch="5s"):
        start, _ = time.time(), flux.submit_mock(1000.5)
        assert int(subprocess.check_output(["sh", "-c", script])) < 200
        assert 1000.5 <= time.time() - start <= 1001.6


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


def test_the_command_takes_a_duration(flux):
    script = "import time\nfor _ in range(150): start = time.time(); time.sleep(2)\nprint(round(time.time() - start))"
    assert flux.run(["flux", "clock", "follow", "--stretch=2s", sys.executable, "-c", script]).stdout == "60\n"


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
        "member": r".*\(python.*",
    }
    assert re.search(f'because {name[kind]} has polled 3 times.*stretch="10s"', capsys.readouterr().err)


def test_outside_pytest_the_notice_needs_a_terminal(flux, monkeypatch, capfd):
    monkeypatch.setattr(thresholds, "NOTICE", 0)
    monkeypatch.setattr(thresholds, "CRAWLING_JUMPS", 3)
    monkeypatch.setattr(_host.current(), "takes_findings", False)
    with flux.clock.follow():
        job = flux.submit_mock("1h")
        subprocess.run("for n in 1 2 3 4 5 6; do sleep 10; done", shell=True, check=True)
        job.wait()
    assert "has polled" not in capfd.readouterr().err
