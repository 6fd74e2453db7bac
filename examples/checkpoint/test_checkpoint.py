import time
from pathlib import Path

import pytest


@pytest.mark.flux(
    conf={"fake-resources": {"nnodes": 4, "cores-per-node": 2}},
    clock="manual",
)
def test_eight_hours_in_three_jobs(flux_instance, tmp_path):
    script = Path(__file__).with_name("chain.sh").read_text()
    (tmp_path / "chain.sh").write_text(script)

    def solver(call):
        for hour in range(len(list(tmp_path.glob("state.*"))), 8):
            time.sleep(3600)
            (tmp_path / f"state.{hour + 1}").touch()

    flux_instance.program("solver", solver)
    with flux_instance.clock.follow():
        flux_instance.run("flux batch chain.sh", cwd=tmp_path, check=True)
        jobs = flux_instance.wait_all()
    for job in jobs:
        job.check(ignore=r"\(solver\) exceeded its time limit")
    assert (tmp_path / "state.8").exists()
    assert len(jobs) == 3
