"""Background processes that have left their parents, without ``processes=True``."""

from __future__ import annotations

import os
import shlex
import sys
import time

import pytest

from pytest_flux import flux_instance
from pytest_flux.clock.inspection import job_pipes
from tests.shell import PYTHON

pytest.importorskip("time_machine")

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

flux = flux_instance(broker="embedded", clock="manual")


@pytest.mark.parametrize("move", ["follow", "advance", "wait_all", "auto"])
def test_a_watchdog_acts_after_its_sleep(flux, move):
    job = flux.submit_mock("1h")
    end = flux.clock.next_event()
    script = f"sleep 5m; sleep 5m; {PYTHON} -c pass; flux cancel {job}"
    flux.run(f"(sh -c {shlex.quote(script)} <{os.devnull} >{os.devnull} 2>&1 &)", check=True)
    while flux.clock.next_event() == end:
        time.sleep(0.01)
    if move == "follow":
        with flux.clock.follow():
            job.wait()
    elif move == "advance":
        flux.clock.advance("2h")
    elif move == "auto":
        flux.clock.mode = "auto"
    flux.wait_all()
    assert (job.status, job.runtime.total_seconds()) == ("CANCELED", pytest.approx(600, abs=20))


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "flux alloc -n1"])
@pytest.mark.parametrize("redirection", ["", "7>&1 >/dev/null 2>&1", ">/dev/null 2>&1"])
def test_a_process_that_keeps_its_job_running(flux, prefix, redirection):
    with flux.clock.follow():
        flux.run(f"{prefix} flux run sh -c 'sleep 1h {redirection} & sleep 10m'", check=True)
    assert flux.jobs[0].runtime.total_seconds() == pytest.approx(3600, abs=20)


@pytest.mark.slow
def test_a_process_that_has_only_the_output_of_its_job(flux):
    with flux.clock.follow():
        flux.run("flux run -o pmi=off sh -c 'sleep 1h & sleep 10m'", check=True)
    assert flux.jobs[0].runtime.total_seconds() == pytest.approx(3600, abs=20)


def test_a_shell_that_exits_during_the_look_has_no_orphans(monkeypatch):
    monkeypatch.setattr(job_pipes, "is_shell", lambda _: True)
    assert job_pipes.find_orphans(1 << 30) == []
