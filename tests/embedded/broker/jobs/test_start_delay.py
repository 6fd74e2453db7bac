"""A job gets a long start delay back, as ``exec.max-start-delay-percent`` says."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.client.jobspec import from_command


@pytest.mark.parametrize(
    ("limit", "table", "runtime"),
    [(1, {}, 1), (2, {}, 1.5), (2, {"max-start-delay-percent": 24}, 2), (1, {"max-start-delay-percent": 50}, 0.5)],
)
def test_fluxion_starts_a_job_half_a_second_late(limit, table, runtime):
    jobspec = from_command(["true"])
    jobspec["attributes"]["system"].update(duration=limit, exec={"test": {"run_duration": "1h"}})
    with pytest_flux.start(broker="embedded", scheduler="fluxion", clock="manual", conf={"exec": table}) as instance:
        jobs = instance.client.jobs
        instance.clock.advance(1.5 - instance.clock.now().timestamp() % 1)
        job = jobs.submit(jobspec)
        instance.clock.advance(10)
        times = {event["name"]: event["timestamp"] for event in jobs.watch(job)}
    assert times["exception"] - times["start"] == pytest.approx(runtime, abs=1e-3)
