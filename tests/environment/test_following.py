"""Processes find the clock in a run directory of the user, whose scratch files are not beside its socket."""

import signal
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.environment import following, scratch


@pytest.mark.parametrize("has_scratch", [False, True])
def test_an_environment_of_the_same_clock_needs_the_invitation(tmp_path, has_scratch):
    if has_scratch:
        (tmp_path / scratch.NAME).mkdir()
    directory = following.directory_of(f"{tmp_path}/clock")
    assert following.lacks({"PYTEST_FLUX_CLOCK": f"{tmp_path}/clock"}, directory)
    assert not following.lacks({"PYTEST_FLUX_CLOCK": "/other/clock"}, directory)


@pytest.mark.slow
def test_an_alarm_reaches_the_clock(tmp_path):
    script = "import os, signal; signal.alarm(60); os.execvp('sleep', ['sleep', '3600'])"
    settings = {"clock": "manual", "rundir": tmp_path / "run"}
    with pytest_flux.start(**settings) as flux, flux.environ(), flux.clock.follow(processes=True):
        assert subprocess.run([sys.executable, "-c", script]).returncode == -signal.SIGALRM
