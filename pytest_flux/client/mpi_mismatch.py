"""Explain why an Open MPI job did not get the MPI_COMM_WORLD that its author expected."""

from __future__ import annotations

from pytest_flux.findings import Finding
from pytest_flux.protocol.job_request import command_of
from pytest_flux.protocol.jobspec import Jobspec, system_attributes
from pytest_flux.system import open_mpi
from pytest_flux.system.unpatched import subprocess

_NO_PMIX = Finding(
    "mpi-mismatch",
    "Open MPI 5 needs PMIx; without it, each task is a world of size 1",
    "use MPICH or Open MPI 4, or a real Flux with flux-pmix and `-o pmi=pmix`",
)
_NO_LIBPMI = Finding(
    "mpi-mismatch",
    "Open MPI 4 could not use a PMI library",
    "embedded brokers compile one if `orted` is on the job's PATH or the job has an OMPI_* variable. This needs a C "
    "compiler; `-o verbose` shows errors",
)
_LDD_TIMEOUT = 5


def find_mismatch(jobspec: Jobspec, tasks: int, output: str) -> Finding | None:
    """Examine the program and the output of a job."""
    if "PMI_Init [pmix_flux.c" in output:
        return _NO_LIBPMI
    if "No PMIx server was reachable" in output or (tasks > 1 and _lacks_pmix(jobspec)):
        return _NO_PMIX
    return None


def _lacks_pmix(jobspec: Jobspec) -> bool:
    """Whether the job runs Open MPI 5 without requesting PMIx. Such a job may fail or succeed without any message."""
    system = system_attributes(jobspec)
    if "pmix" in str(system.get("shell", {}).get("options", {}).get("pmi", "")):
        return False
    environ = system.get("environment", {})
    program = open_mpi.find_program(command_of(jobspec), environ, system.get("cwd", ""))
    if program is None:
        return False
    # The name of libmpi is the same in versions 4 and 5; that of the library below it differs.
    variables = {"PATH": "/usr/bin:/bin", "LD_LIBRARY_PATH": environ.get("LD_LIBRARY_PATH", "")}
    try:
        done = subprocess.run(["ldd", program], env=variables, capture_output=True, timeout=_LDD_TIMEOUT)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return b"libopen-pal.so.80" in done.stdout
