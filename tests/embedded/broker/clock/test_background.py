"""Time jumps for a job that only its background processes keep running."""

from __future__ import annotations

import sys

import pytest

import pytest_flux

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]


def test_time_jumps_after_the_tasks_have_exited():
    with pytest_flux.start(broker="embedded", clock="auto") as flux:
        flux.program("solver", takes="2h")
        start = flux.clock.now()
        jobs = [flux.submit(f"{command} & exit 1") for command in ("sleep 1h", "solver")]
        assert [job.wait() for job in jobs] == ["FAILED", "FAILED"]
        assert (flux.clock.now() - start).total_seconds() >= 2 * 3600
