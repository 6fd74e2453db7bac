"""A job that outlives follow(processes=True) stays on the clock, or the test is told."""

from __future__ import annotations

import shlex
import time

import pytest

from pytest_flux import ClockError, flux_instance, start
from tests.clock.members import HOUR, python

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")

SLEEPER = python("import time; time.sleep(3600)")


def test_the_clock_does_not_move_while_a_python_task_runs_in_real_time(instance):
    clock = instance.clock
    with clock.follow(processes=True):
        job = instance.submit(SLEEPER, time_limit="2h")
        time.sleep(600)
    before, problem = clock.now(), f"job {job.f58} has outlived .* inside the block, or cancel it"
    for move in (instance.wait_all, lambda: clock.advance(1), lambda: clock.run_until(lambda: False)):
        with pytest.raises(ClockError, match=problem):
            move()
    with pytest.raises(ClockError, match=problem), clock.follow(processes=True):
        time.sleep(1)
    assert (job.state, clock.advance(0)) == ("RUN", before)
    job.cancel()
    assert (clock.advance(1) - before).total_seconds() == 1


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", ["", "flux alloc -n1"], ids=["script", "script in a script"])
def test_the_clock_does_not_move_while_python_in_a_batch_script_runs_in_real_time(instance, tmp_path, wrapper):
    with instance.clock.follow(processes=True):
        instance.run(["flux", "batch", "-n1"], input=f"#!/bin/sh\n{wrapper} {shlex.join(SLEEPER)}", cwd=tmp_path)
        time.sleep(600)
    with pytest.raises(ClockError, match=r"has outlived .* inside the block, or cancel it"):
        instance.clock.advance("1h")
    instance.cancel_all()


@pytest.mark.slow
def test_a_script_with_a_stand_in_stays_on_the_clock(instance):
    instance.program("solver", takes="1h")
    with instance.clock.follow(processes=True):
        first = instance.submit_mock("1h")
        job = instance.submit("date +%s; solver; date +%s", dependency=f"afterok:{first}")
        begin = time.time()
    instance.wait_all()
    assert [int(word) - begin - 3600 for word in job.output().stdout.split()] == [pytest.approx(0, abs=30), HOUR]


@pytest.mark.slow
def test_date_in_a_batch_script_stays_on_the_clock(instance, tmp_path):
    with instance.clock.follow(processes=True):
        instance.run("flux batch -n1 --output=out", input="#!/bin/sh\nsleep 1h; date +%Y", cwd=tmp_path, check=True)
        time.sleep(60)
    instance.wait_all()
    assert (tmp_path / "out").read_text() == "2000\n"


@pytest.mark.slow
def test_a_task_finishes_in_real_time_if_the_clock_stands_still(instance, tmp_path):
    script = """
        import os, time
        open("beat", "w").close()
        time.sleep(3600)
        while os.path.isdir(os.environ["PYTEST_FLUX_FOLLOW"]):
            time.sleep(0.05)
        print(time.gmtime().tm_year, time.time() - os.stat("beat").st_mtime)
    """
    with instance.clock.follow(processes=True):
        job = instance.submit(python(script), cwd=tmp_path)
        time.sleep(3640)
    assert [float(word) for word in job.output().stdout.split()] == [2000, pytest.approx(3640, abs=60)]


@pytest.mark.slow
def test_a_job_that_starts_python_after_a_jump_fails_the_test(pytester):
    pytester.makepyfile(f"""
        import pytest
        @pytest.mark.flux(broker="embedded", clock="manual")
        def test_late(flux_instance):
            with flux_instance.clock.follow(processes=True):
                first = flux_instance.submit_mock("1h")
                flux_instance.submit({SLEEPER}, dependency=f"afterok:{{first}}")
            assert flux_instance.wait_all()[1].status == "FAILED"
    """)
    result = pytester.runpytest_subprocess()
    assert result.ret == 1
    result.stdout.fnmatch_lines(["*a limit of pytest-flux*ended job *: it has outlived its follow(processes=True)*"])


@pytest.mark.slow
def test_a_batch_script_that_starts_python_after_a_jump_fails_the_test(pytester):
    script = f"#!/bin/sh\nsleep 1h\n{shlex.join(SLEEPER)}"
    pytester.makepyfile(f"""
        import time, pytest
        @pytest.mark.flux(broker="embedded", clock="manual")
        def test_late(flux_instance):
            with flux_instance.clock.follow(processes=True):
                flux_instance.run("flux batch -n1", input={script!r}, check=True)
                time.sleep(60)
            flux_instance.wait_all()
    """)
    result = pytester.runpytest_subprocess()
    assert result.ret == 1
    result.stdout.fnmatch_lines(["*a limit of pytest-flux*ended job *: it has outlived its follow(processes=True)*"])


@pytest.mark.slow
def test_the_instance_stops_although_a_process_of_a_batch_script_holds_its_output(tmp_path):
    with start(broker="embedded", clock="manual") as flux, flux.clock.follow(processes=True):
        # `timeout` leaves the script's process group, so the signals that end the job miss it.
        flux.run("flux batch -n1", input="#!/bin/sh\ntimeout 2h sleep 1h & wait", cwd=tmp_path, check=True)
        time.sleep(60)
        assert flux.jobs[0].state == "RUN"
