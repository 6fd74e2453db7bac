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
