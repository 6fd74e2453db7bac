"""The explanation of a test whose polling loop makes virtual time crawl."""

from __future__ import annotations

import pytest

from tests.findings.support import avoids, produces

pytest.importorskip("time_machine")

SOURCE = """
import subprocess, time, pytest
from pytest_flux.simtime import thresholds

@pytest.mark.flux(clock="manual", stall_timeout=2)
def test_it(flux_instance, monkeypatch):
    monkeypatch.setattr(thresholds, "CRAWLING_JUMPS", 3)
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
        ["*clock-crawls*the loop at *test_it.py:11 *", '*likely remedy: *stretch="5s"*']
    )


@pytest.mark.slow
@avoids("clock-crawls")
def test_a_loop_that_has_missed_the_end_of_its_job_is_not_merely_slow(run):
    result = run(SOURCE.format(duration="1s"))
    result.stdout.fnmatch_lines(["*seems stuck*"])
    result.stdout.no_fnmatch_line("*clock-crawls*")
