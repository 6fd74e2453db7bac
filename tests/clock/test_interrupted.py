"""Programs stay on the clock while their job is suspended or killed, and after their instance has expired."""

from __future__ import annotations

import subprocess
import sys

import pytest

from pytest_flux import ClockError, start
from pytest_flux.clock.driving.slow_time import SlowTime
from pytest_flux.faults import expire
from tests.clock.members import output_of

pytest.importorskip("time_machine")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]


@pytest.fixture
def flux():
    with start(broker="embedded", clock="manual") as flux, flux.environ():
        yield flux


@pytest.mark.parametrize("command", ["solver", "sh -c 'solver; true'"])
def test_a_suspended_stand_in_makes_no_progress(flux, command):
    flux.program("solver", takes="50m")
    script = f"""job=$(flux submit {command})
        sleep 5m; flux job kill -s STOP $job; sleep 2h; flux job kill -s CONT $job; flux job status $job"""
    with flux.clock.follow():
        flux.run(script, check=True)
    assert flux.jobs[0].runtime.total_seconds() == pytest.approx(170 * 60, abs=60)


def test_advance_sees_that_a_stand_in_is_suspended(flux):
    flux.program("solver", takes="50m")
    job = flux.submit(["solver"])
    for delay, signal in (("5m", "STOP"), ("40m", "CONT")):
        flux.clock.advance(delay)
        job.kill(signal)
    flux.wait_all()
    assert job.runtime.total_seconds() == pytest.approx(90 * 60, abs=60)


@pytest.mark.parametrize("submit", ["flux submit", "flux alloc -n1 flux run"], ids=["job", "nested"])
def test_a_signal_handler_can_run_a_short_stand_in(flux, tmp_path, submit):
    flux.program("checkpoint", takes=0.1, writes={"saved": ""})
    with flux.clock.follow():
        flux.run(f"{submit} -t1h bash -c 'trap \"checkpoint; exit\" ALRM TERM; sleep 2h & wait'", cwd=tmp_path)
        flux.wait_all()
    assert (tmp_path / "saved").exists()


POLLS = """
import subprocess, time
start = time.time()
while subprocess.run(["sh", "-c", "flux uptime"], capture_output=True).returncode == 0:
    time.sleep(7 * 60)
time.sleep(3600)
print(round((time.time() - start) / 60))
"""


def test_a_tool_stays_on_the_clock_after_the_instance_has_expired(flux):
    flux.faults.add(expire(at="10m"))
    with flux.clock.follow(processes=True):
        assert output_of(POLLS) == ["74"]


@pytest.mark.parametrize("processes", [True, False])
def test_a_sleep_that_outlives_the_instance_is_an_error(flux, monkeypatch, processes):
    create = SlowTime.__init__
    monkeypatch.setattr(SlowTime, "__init__", lambda self, driver, arbiter, _: create(self, driver, arbiter, 1))
    flux.faults.add(expire(at="10m"))
    with (
        pytest.raises(ClockError, match=r"sleep 1h.* the instance has ended"),
        flux.clock.follow(processes=processes),
    ):
        subprocess.run(["sleep", "1h"], check=False)
