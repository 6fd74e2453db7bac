"""`flux debug alloc-check`."""

from __future__ import annotations

import json
import tarfile

import pytest

import pytest_flux
from pytest_flux.protocol import changes

pytestmark = pytest.mark.slow

DOUBLE_BOOKING = """
from flux.scheduler import Scheduler

class DoubleBooking(Scheduler):
    granted = None

    def schedule(self):
        for job in list(self._queue):
            self.granted = self.granted or self.resources.alloc(job.jobid, job.resource_request)
            self._queue.remove(job)
            job.request.success(self.granted)

    def free(self, *args, **kwargs):
        pass

def mod_main(h, *args):
    DoubleBooking(h, *args).run()
"""


@pytest.mark.since(changes.DEBUG_COMMAND)
def test_a_healthy_instance(engine):
    with pytest_flux.start(broker=engine) as instance:
        instance.submit(["sleep", "600"]).wait_event("start")
        lines = instance.run("flux debug alloc-check", check=True).stderr.splitlines()
    assert lines == [
        "flux-debug: INFO: checked 1 allocations, skipped 0",
        "flux-debug: INFO: no overlapping allocations found",
        "flux-debug: INFO: job-manager and scheduler agree on allocated resources",
    ]


@pytest.mark.heavy
@pytest.mark.since(changes.DEBUG_COMMAND)
@pytest.mark.usefixtures("flux_python")
def test_a_core_that_two_jobs_hold(engine, tmp_path):
    (tmp_path / "double.py").write_text(DOUBLE_BOOKING)
    with pytest_flux.start(broker=engine, scheduler="simple") as instance:
        instance.run("flux module remove sched-simple && flux module load ./double.py", cwd=tmp_path, check=True)
        jobs = [instance.submit(["sleep", "600"]) for _ in range(2)]
        for job in jobs:
            job.wait_event("start")
        assert "duplicate allocation" in instance.run("flux resource list").stderr
        done = instance.run("flux debug alloc-check -o evidence", cwd=tmp_path)
    assert (done.returncode, done.stderr.count("ERROR: conflict: ")) == (1, 1)
    with tarfile.open(tmp_path / "evidence.tar.gz") as archive:
        [conflict] = json.load(archive.extractfile("evidence/summary.json"))["conflicts"]
    assert conflict["overlap"] == "rank0/core0"


def test_an_older_site_lacks_the_command():
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.91.0"}}) as site:
        assert "`debug' is not a flux command" in site.run("flux debug alloc-check").stderr
