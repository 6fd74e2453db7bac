"""Explain why an Open MPI job did not get the MPI_COMM_WORLD that its author expected."""

from __future__ import annotations

from typing import Any

from pytest_flux.protocol.job_request import command_of
from pytest_flux.protocol.jobspec import Jobspec, system_attributes
from pytest_flux.system import open_mpi
from pytest_flux.system.unpatched import subprocess

_NO_PMIX = (
    "hint: Open MPI 5 needs PMIx; without it, each task is a world of size 1. Use MPICH or Open MPI 4, or a real "
    "Flux with flux-pmix and `-o pmi=pmix`."
)
_NO_LIBPMI = (
    "hint: Open MPI 4 could not use a PMI library. Embedded brokers compile one if `orted` is on the job's PATH or "
    "the job has an OMPI_* variable. This needs a C compiler; `-o verbose` shows errors."
)
_LDD_TIMEOUT = 5


def mpi_hints(jobspec: Jobspec, job: dict[str, Any], output: str) -> list[str]:
    """Return lines for the description of a job. ``job`` holds its attributes from `job-list`."""
    if "PMI_Init [pmix_flux.c" in output:
        return [_NO_LIBPMI]
    if "No PMIx server was reachable" in output or (job.get("ntasks", 1) > 1 and _lacks_pmix(jobspec)):
        return [_NO_PMIX]
    return []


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
