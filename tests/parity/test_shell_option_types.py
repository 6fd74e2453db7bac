"""A shell option of the wrong JSON type fails the job, and ``mpi=spectrum`` prepares its tasks."""

from __future__ import annotations

import pytest

import pytest_flux

WRONG = """
    verbose=true nosetpgrp=false hwloc=1 hwloc.restrict=true taskmap=cyclic signal=true pmi-simple=1 input=file
    input.stdin=file input.limit=null output=file output.stdout=file output.mode=1 output.stderr.buffer=none
    per-resource=node mpi=1 sysmon.period=1.5 stage-in=0 userrc=0
""".split()
RIGHT = "verbose=1 hwloc.restrict=1 signal=0 mpi=false output.limit=1000 output.limit=1M sysmon.period=1".split()
RIGHT += "signal.timeleft=null pty.ranks=null initrc=1 stop-tasks-in-exec=no".split()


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


@pytest.mark.slow
@pytest.mark.parametrize("value", ["spectrum", "spectrum@10.4"])
def test_spectrum_mpi(instance, value):
    variables = ["--env=OMPI_OTHER=1", "--env=PMIX_OTHER=1", "--env=LD_LIBRARY_PATH=/mine"]
    script = "echo $LD_LIBRARY_PATH; ulimit -s; env | grep -E '^(OMPI_|PMIX_)' | grep -vF $FLUX_JOB_TMPDIR"
    done = instance.run(["flux", "run", f"-ompi={value}", *variables, "sh", "-c", script], check=True)
    libraries, stack, *environ = done.stdout.split()
    assert libraries.endswith("/opt/ibm/spectrum_mpi/lib/pami_port:/mine")
    assert stack == "10240"
    assert sorted(environ) == [
        "OMPI_COMM_WORLD_RANK=0",
        "OMPI_MCA_btl=self",
        "OMPI_MCA_coll_hcoll_enable=0",
        "OMPI_MCA_osc=pt2pt",
        "OMPI_MCA_pml=yalla",
    ]
