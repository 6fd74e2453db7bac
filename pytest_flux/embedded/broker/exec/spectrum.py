"""The shell option ``mpi=spectrum``, which prepares tasks for IBM's Spectrum MPI with variables and a stack limit."""

from __future__ import annotations

import os
import resource
from typing import Any

_PARAMETERS = {"btl": "self", "coll_hcoll_enable": "0", "osc": "pt2pt", "pml": "yalla"}
_LIBRARIES = "/opt/ibm/spectrum_mpi/lib"
_STACK = 10 << 20


def is_selected(options: dict[str, Any]) -> bool:
    """Whether the shell options have ``mpi=spectrum`` or ``mpi=spectrum@VERSION``."""
    return str(options.get("mpi")).partition("@")[0] == "spectrum"


def with_variables(given: dict[str, str]) -> dict[str, str]:
    """Return a job's environment with the settings of Spectrum MPI in place of those of any other Open MPI."""
    environ = {name: value for name, value in given.items() if not name.startswith(("OMPI_", "PMIX_"))}
    environ |= {f"OMPI_MCA_{name}": value for name, value in _PARAMETERS.items()}
    _prepend(environ, "LD_LIBRARY_PATH", f"{_LIBRARIES}/pami_port")
    # The site has this library. If we preloaded it where it is missing, every program would print an error.
    if os.path.exists(hook := f"{_LIBRARIES}/libpami_cudahook.so"):
        _prepend(environ, "LD_PRELOAD", hook)
    return environ


def _prepend(environ: dict[str, str], name: str, path: str) -> None:
    paths = environ[name].split(":") if name in environ else []
    if path not in paths:
        environ[name] = ":".join([path, *paths])


def with_stack_limit(limits: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the soft limits of a job with the stack size for Spectrum MPI, if the hard limit allows that size."""
    hard = resource.getrlimit(resource.RLIMIT_STACK)[1]
    if hard != resource.RLIM_INFINITY and hard < _STACK:
        return limits
    return list((dict(limits) | {resource.RLIMIT_STACK: _STACK}).items())
