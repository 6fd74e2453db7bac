"""A stand-in's function shares the life of its process: it ends with it, and pauses for its reactions."""

import os
import signal
import subprocess
import sys
import threading
import time
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.instance.programs import real_waits

pytestmark = pytest.mark.slow

HOUR = 3600
TIMEOUT = 60


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker="embedded", clock="manual", cores=4) as flux:
        yield flux


class Solver:
    """Works in ``steps``, each of which is a call of ``wait``."""

    def __init__(self, wait=lambda: time.sleep(HOUR), steps=8):
        self._wait, self._steps = wait, steps
        self.checkpoints = 0
        self.has_started, self.has_ended = threading.Event(), threading.Event()

    def __call__(self, call):
        self.has_started.set()
        try:
            for _ in range(self._steps):
                self._wait()
                self.checkpoints += 1
        finally:
            self.has_ended.set()


@pytest.mark.parametrize("tasks", [1, 3])
def test_the_time_limit_ends_the_function(site, tasks):
    site.program("solver", solver := Solver())
    with site.clock.follow():
        assert site.submit(["solver"], num_tasks=tasks, time_limit="3.5h").wait().status == "TIMEOUT"
        time.sleep(24 * HOUR)
    assert solver.has_ended.wait(TIMEOUT)
    assert solver.checkpoints == 3


def test_all_tasks_take_their_time_after_the_function(site):
    site.program("solver", Solver(steps=2), takes="1h", stdout="done\n")
    with site.clock.follow():
        job = site.submit(["solver"], num_tasks=4)
        assert job.output(text=True).stdout == "done\n"
    assert job.runtime.total_seconds() == pytest.approx(3 * HOUR, abs=30)


@pytest.mark.parametrize("tasks", [1, 3])
def test_a_signal_starts_its_reaction_during_a_sleep(site, tasks):
    site.program("solver", solver := Solver(), on_signal={"USR1": {"takes": "2h", "stdout": "saved\n", "status": 75}})
    with site.clock.follow():
        job = site.submit(["solver"], num_tasks=tasks)
        time.sleep(1.5 * HOUR)
        job.kill(signal.SIGUSR1)
        assert (job.wait().exit_code, job.output(text=True).stdout) == (75, "saved\n")
    assert solver.has_ended.wait(TIMEOUT)
    assert (solver.checkpoints, job.runtime.total_seconds()) == (1, pytest.approx(3.5 * HOUR, abs=30))


@pytest.mark.parametrize("tasks", [1, 3])
def test_a_reaction_that_resumes_pauses_the_sleep(site, tasks):
    site.program("solver", solver := Solver(steps=2), on_signal={"USR1": {"takes": "2h", "resume": True}})
    with site.clock.follow():
        job = site.submit(["solver"], num_tasks=tasks)
        time.sleep(HOUR / 2)
        job.kill(signal.SIGUSR1)
        job.check()
    assert (solver.checkpoints, job.runtime.total_seconds()) == (2, pytest.approx(4 * HOUR, abs=30))


def test_the_function_can_replace_the_reactions(site):
    def solver(call):
        time.sleep(HOUR)
        return {"takes": "1h", "on_signal": {}}

    site.program("solver", solver, on_signal={"USR1": {}})
    with site.clock.follow():
        job = site.submit(["solver"])
        time.sleep(1.5 * HOUR)
        job.kill(signal.SIGUSR1)
        assert job.wait().exit_code == 128 + signal.SIGUSR1


def test_a_wait_for_another_job_ends_at_once(engine):
    with pytest_flux.start(broker=engine, cores=2) as site:
        other = site.submit(["sleep", "inf"])
        site.program("solver", solver := Solver(other.wait))
        job = site.submit(["solver"])
        assert solver.has_started.wait(TIMEOUT)
        job.cancel()
        assert solver.has_ended.wait(TIMEOUT)
        assert (solver.checkpoints, other.state == "INACTIVE") == (0, False)
        other.cancel()


REAL_WAITS = {
    "sleep": lambda: time.sleep(0.05),
    "event": lambda: threading.Event().wait(0.05),
    "subprocess": lambda: subprocess.run(["sleep", "0.05"], check=True),
}


@pytest.mark.parametrize("wait", REAL_WAITS)
@pytest.mark.parametrize(("on_signal", "status"), [({}, 128 + signal.SIGKILL), ({"USR1": {"status": 75}}, 75)])
def test_a_real_wait_ends_the_function(engine, wait, on_signal, status):
    with pytest_flux.start(broker=engine) as site:
        site.program("solver", solver := Solver(REAL_WAITS[wait], steps=10**6), on_signal=on_signal)
        job = site.submit(["solver"])
        assert solver.has_started.wait(TIMEOUT)
        job.kill(signal.SIGUSR1 if on_signal else signal.SIGKILL)
        assert job.wait().exit_code == status
        assert solver.has_ended.wait(TIMEOUT)


def test_nothing_follows_the_wait_during_which_the_process_has_died(site):
    release = threading.Event()
    program = site.program("solver", solver := Solver(release.wait))
    with subprocess.Popen([program.path], stdin=subprocess.DEVNULL) as process:
        assert solver.has_started.wait(TIMEOUT)
        os.kill(process.pid, signal.SIGKILL)
    release.set()
    assert solver.has_ended.wait(TIMEOUT)
    assert solver.checkpoints == 0


def test_other_calls_are_observed_only_once(monkeypatch):
    calls, waits, on_call = [], [], real_waits._on_call

    def count(code, offset, function, argument):
        calls.append(function is abs)
        return on_call(code, offset, function, argument)

    monkeypatch.setattr(real_waits, "_on_call", count)
    tools = list(map(sys.monitoring.get_tool, range(6)))
    with real_waits.observing(waits.append):
        for number in range(100):
            abs(number)
            time.sleep(0)
    assert (sum(calls), len(waits)) == (1, 100)
    assert list(map(sys.monitoring.get_tool, range(6))) == tools


def test_a_sleep_is_noticed_after_it_has_been_mocked():
    def pause():
        time.sleep(0)

    waits = []
    with mock.patch("time.sleep"), real_waits.observing(waits.append):
        pause()
    with real_waits.observing(waits.append):
        pause()
    assert [frame.f_code for frame in waits] == [pause.__code__]


def test_a_wait_ends_with_its_exception():
    context = mock.MagicMock()
    with real_waits.observing(lambda _: context):
        for wait in (time.sleep, threading.Event().wait):
            with pytest.raises(TypeError):
                wait("long")
    assert context.__enter__.call_count == context.__exit__.call_count == 2
