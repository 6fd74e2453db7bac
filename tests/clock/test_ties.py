"""Deadlines at the same instant take effect in one order, whatever the speed of the machine."""

from __future__ import annotations

import sys
import time
from contextlib import nullcontext

import pytest

from pytest_flux import flux_instance

pytest.importorskip("time_machine")

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

instance = flux_instance(broker="embedded", clock="manual", conf={"fake-resources": {"nnodes": 4}}, scope="module")

WORK = "i=0; while [ $i -lt 30000 ]; do i=$((i+1)); done"
"""Takes long enough for any other process to finish."""


@pytest.fixture
def flux(instance):
    yield instance
    instance.wait_all()


@pytest.mark.slow
@pytest.mark.parametrize("takes", [0, 3600])
@pytest.mark.parametrize("processes", [False, True])
def test_the_test_polls_before_stand_ins_finish(flux, takes, processes):
    flux.program("solver", takes=takes)
    with flux.clock.follow(processes=processes):
        jobs = [flux.submit(["solver"]) for _ in range(2)]
        jobs[-1].wait("RUN")
        time.sleep(takes)
        polls = flux.run(f"for _ in 1 2 3; do {WORK}; flux jobs -no {{status}}; done").stdout.split()
        assert polls == ["RUN"] * 6
        flux.clock.advance(0)
        assert [(job.status, job.runtime.total_seconds()) for job in jobs] == [("COMPLETED", takes)] * 2


def test_a_script_polls_after_jobs_finish(flux):
    with flux.clock.follow():
        script = f"job=$(flux submit sh -c 'sleep 1h; {WORK}'); sleep 1h; flux jobs -no {{status}} $job"
        assert flux.run(script).stdout == "COMPLETED\n"


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["advance", "wait_all", "follow"])
def test_jobs_wake_in_the_order_of_submission(flux, tmp_path, mode):
    with flux.clock.follow() if mode == "follow" else nullcontext():
        flux.submit(f"{WORK}; sleep 1h; {WORK}; echo first >>log", cwd=tmp_path)
        flux.submit("sleep 1h; echo second >>log", cwd=tmp_path)
        move = {"advance": flux.clock.advance, "wait_all": flux.wait_all, "follow": time.sleep}[mode]
        move(3601)
    assert (tmp_path / "log").read_text().split() == ["first", "second"]


@pytest.mark.slow
@pytest.mark.parametrize(("job", "codes"), [("solver", "124 0"), ("--mock=50s true", "0 2")])
def test_a_timeout_loses_no_result(flux, job, codes):
    flux.program("solver", takes="50s")
    wait = "timeout 50s flux job wait >/dev/null; echo $?"
    with flux.clock.follow():
        output = flux.run(f"flux submit --quiet --flags=waitable {job}; {wait}; {wait}").stdout
    assert output.split() == codes.split()


@pytest.mark.slow
def test_the_end_of_the_block_wakes_the_rest(flux):
    flux.program("solver", takes="1h")
    with flux.clock.follow():
        jobs = [flux.submit(["solver"]) for _ in range(2)]
        time.sleep(3600)
    assert [job.wait().status for job in jobs] == ["COMPLETED"] * 2
