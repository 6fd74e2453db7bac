"""Recognize a launcher that offers only PMIx, such as Open MPI's ``mpirun`` or ``srun --mpi=pmix``.

Brokers bootstrap over PMI-1. If there is no such server, each of them silently becomes an instance of size 1.
"""

from __future__ import annotations

from collections.abc import Mapping

from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.spec import LaunchSpec

# PMIx itself has no variable for the number of tasks.
_SIZES = ("OMPI_COMM_WORLD_SIZE", "SLURM_STEP_NUM_TASKS", "FLUX_JOB_SIZE")


def pmix_warning(spec: LaunchSpec, engine: Engine, environ: Mapping[str, str]) -> str | None:
    """Return a warning if this process is one of several tasks that will not find each other."""
    has_method = "PMI_FD" in environ or "FLUX_PMI_CLIENT_METHODS" in environ
    if "PMIX_RANK" not in environ or has_method or spec.config_path is not None or spec.sysconfig:
        return None
    size = next((environ[name] for name in _SIZES if name in environ), "1")
    if size == "1" and environ["PMIX_RANK"] == "0":
        return None
    unless = "" if engine.kind == "embedded" else " unless flux-pmix is installed"
    return (
        f"Warning: the launcher offers only PMIx, so each task becomes a separate instance of size 1{unless}. "
        "Use a launcher with PMI-1 (mpiexec.hydra, srun --mpi=pmi2), or --test-size=N on one host. "
        "Setting FLUX_PMI_CLIENT_METHODS silences this warning."
    )
