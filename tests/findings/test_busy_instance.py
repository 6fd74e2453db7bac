"""Findings that decide the outcome of a test do not depend on how fast its instance responds."""

import os
import signal
import threading

import pytest

import pytest_flux
from pytest_flux.plugin.features.causes import search


@pytest.mark.slow
def test_a_passing_test_waits_for_a_busy_broker(monkeypatch):
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit(["false"]).wait()
        pid = int(flux.getattr("broker.pid"))
        # A suspended broker stands for one that is waiting for a CPU.
        monkeypatch.setattr(type(flux), "is_suspended", False)
        monkeypatch.setattr(search.clock, "state_of", lambda _: {})
        resume = threading.Timer(search._TIMEOUT + 0.5, os.kill, [pid, signal.SIGCONT])
        os.kill(pid, signal.SIGSTOP)
        resume.start()
        found = search.find_in_instance(search.Scene({flux: "flux"}, 0.0, has_passed=True), flux)
        resume.join()
        assert "job-failed" in [each.code for each in found]


@pytest.mark.slow
def test_the_search_for_bypassed_stand_ins_waits_too(monkeypatch, tmp_path):
    real = tmp_path / "solver"
    real.write_text("#!/bin/sh\n")
    real.chmod(0o755)
    with pytest_flux.start(broker="embedded") as flux:
        flux.program("solver")
        flux.submit([str(real)]).wait()
        pid = int(flux.getattr("broker.pid"))
        monkeypatch.setattr(type(flux), "is_suspended", False)
        resume = threading.Timer(search._TIMEOUT + 0.5, os.kill, [pid, signal.SIGCONT])
        os.kill(pid, signal.SIGSTOP)
        resume.start()
        found = list(search.find_bypassed([flux]))
        resume.join()
        assert [each.code for each in found] == ["stand-in-bypassed"]
