import shutil
from datetime import timedelta
from pathlib import Path

import pytest

from pytest_flux import ReactionKeywords

pytestmark = pytest.mark.flux(conf={"fake-resources": {"nnodes": 4, "cores-per-node": 2}}, clock="manual")

SAVE: ReactionKeywords = {"takes": "3m", "writes": {"state": "saved"}, "status": 75}


@pytest.fixture
def run_chain(flux_instance, tmp_path):
    """Submit the script, and wait until it has stopped resubmitting itself."""
    shutil.copy(Path(__file__).with_name("chain.sh"), tmp_path)

    def run():
        flux_instance.run("flux batch chain.sh", cwd=tmp_path, check=True)
        return flux_instance.wait_all()

    return run


def test_ten_hours_in_three_jobs(flux_instance, run_chain, tmp_path):
    solver = flux_instance.program(
        "solver", takes=["10h", "6h", "2h"], writes={"result": "42"}, on_signal={"USR1": SAVE}
    )
    jobs = run_chain()
    for job in jobs:
        job.check(ignore="exit code 75")
    assert [job.runtime for job in jobs] == [timedelta(minutes=each) for each in (238, 238, 120)]
    assert ["--restart" in call.argv for call in solver.calls] == [False, True, True]
    assert (tmp_path / "result").read_text() == "42"


def test_a_slow_checkpoint_is_lost(flux_instance, run_chain, tmp_path):
    flux_instance.program("solver", takes="10h", on_signal={"USR1": {**SAVE, "takes": "6m"}})
    [job] = run_chain()
    assert job.status == "TIMEOUT"
    assert not (tmp_path / "state").exists()
