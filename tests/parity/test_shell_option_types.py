"""A shell option of the wrong JSON type fails the job."""

from __future__ import annotations

import pytest

import pytest_flux

WRONG = """
    verbose=true nosetpgrp=false hwloc=1 hwloc.restrict=true taskmap=cyclic signal=true pmi-simple=1 input=file
    input.stdin=file input.limit=null output=file output.stdout=file output.mode=1 output.stderr.buffer=none
    per-resource=node mpi=1 sysmon.period=1.5 stage-in=0 userrc=0
""".split()
RIGHT = "verbose=1 hwloc.restrict=1 signal=0 mpi=false output.limit=1000 output.limit=1M sysmon.period=1".split()


@pytest.fixture(scope="module")
def instance(engine):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        # The validator of flux-core is a process that would outlive the test that starts it.
        with pytest_flux.start(broker=engine.name, conf={"ingest": {"validator": {"disable": True}}}) as started:
            yield started


@pytest.mark.slow
@pytest.mark.parametrize("option", WRONG + RIGHT)
def test_option(instance, option):
    job_id = instance.run(["flux", "submit", "-o", option, "true"], check=True).stdout.strip()
    assert instance.job(job_id).wait() == ("FAILED" if option in WRONG else "COMPLETED")
