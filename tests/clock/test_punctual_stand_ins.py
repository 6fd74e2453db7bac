"""A stand-in that ends within its limit succeeds, however long unrelated work holds the clock."""

from __future__ import annotations

import sys

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.heavy,
    pytest.mark.flux(broker="embedded", clock="manual", size=2, cores=4),
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
]


@pytest.fixture
def batch(flux_instance, tmp_path):
    """Return the exit code of a batch script. ``work.sh`` holds the clock for about six real seconds."""
    (tmp_path / "work.sh").write_text("while [ $SECONDS -lt 7 ]; do seq 200000 | gzip >/dev/null; done\n")
    flux_instance.program("quick", takes=0.5)

    def run(script, size="-n2"):
        (tmp_path / "job.sh").write_text(f"#!/bin/bash\n{script}\n")
        flux_instance.run(["flux", "batch", size, "job.sh"], cwd=tmp_path, check=True)
        return flux_instance.wait_all()[-1].returncode

    return run


def test_stand_in_meets_its_timeout_beside_a_busy_background_command(batch):
    script = "bash work.sh & timeout 3 quick"
    assert batch(script) == 0


def test_stand_in_meets_its_timeout_beside_a_busy_job_step(batch):
    script = "flux submit --wait-event=start bash work.sh; timeout 3 quick"
    assert batch(script) == 0


def test_stand_in_finishes_before_its_watchdog_beside_a_step_on_another_node(batch):
    script = "flux run --requires=rank:1 bash work.sh & quick & p=$!; (sleep 3; kill $p) & wait $p"
    assert batch(script, "-N2") == 0
