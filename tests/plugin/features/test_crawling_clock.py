"""What pytest says about polling loops: that they make virtual time crawl, or have been stretched."""

from __future__ import annotations

import pytest

from tests.findings.support import avoids, produces

pytest.importorskip("time_machine")

SOURCE = """
import subprocess, time, pytest
from pytest_flux.plugin.features.stuck import watch
from pytest_flux.clock import thresholds

@pytest.mark.flux(clock="manual", stall_timeout=2)
def test_it(flux_instance, monkeypatch):
    monkeypatch.setattr(thresholds, "STUCK_POLLS", 3)
    monkeypatch.setattr(watch, "_MOST_STALL_TIMEOUTS", 1.5)
    job = flux_instance.submit_mock({duration!r})
    with flux_instance.clock.follow():
        while True:
            subprocess.run("true")
            time.sleep(1)
"""


@pytest.mark.slow
@produces("clock-crawls")
def test_the_loop_and_the_option_are_named(run):
    run(SOURCE.format(duration="30d")).stdout.fnmatch_lines(
        [
            "*for 2 s (stall_timeout), plus 1 s in which*",
            "*clock-crawls*the loop at *test_it.py:13 *",
            '*likely remedy: *stretch="5s"*',
        ]
    )


@pytest.mark.slow
@avoids("clock-crawls")
def test_a_loop_that_has_missed_the_end_of_its_job_is_not_merely_slow(run):
    result = run(SOURCE.format(duration="1s"))
    result.stdout.fnmatch_lines(["*seems stuck* for 2 s (stall_timeout)"])
    result.stdout.no_fnmatch_line("*clock-crawls*")


STRETCHED = """
import time, pytest

@pytest.fixture
def block(flux_instance):
    with flux_instance.clock.follow(stretch="5s"):
        yield

@pytest.mark.flux(clock="manual")
@pytest.mark.parametrize(
    "polls", [3, 150, 151, 152, pytest.param(153, marks=pytest.mark.flux(findings=["ignore:waits-stretched"]))]
)
def test_it(block, polls):
    for _ in range(polls):
        time.sleep(1)
    assert polls != 152
"""


@pytest.mark.slow
def test_stretching_is_counted_in_the_summary_and_shown_in_a_failure(run):
    result = run(STRETCHED)
    result.assert_outcomes(passed=4, failed=1)
    result.stdout.fnmatch_lines(
        [
            "*_ test_it?152? _*",
            "?waits-stretched? follow(*",
            "=* flux: *stretched*",
            "3 tests (-v lists them): follow(*",
        ]
    )
    assert result.stdout.str().count("has lengthened waits") == 2
