"""Real launchers and real MPI around the embedded broker: none of it is ours, so all of it may be absent."""

from __future__ import annotations

import functools
import importlib.util
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence

FLUX_START = (
    sys.executable,
    "-c",
    "import sys; from pytest_flux.launcher.flux_start import main; sys.exit(main())",
)


def run(command: Sequence[str], environ: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a command from the top of the source tree, which is where its Python processes find the package."""
    top = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        cwd=top,
        env={**os.environ, **(environ or {})},
        timeout=100,
    )


@functools.cache
def why_no_mpi() -> str:
    """What is missing to run MPI programs; empty if nothing is."""
    if importlib.util.find_spec("mpi4py") is None:
        return "no mpi4py, with which MPI programs can be written"
    if sys.platform == "linux" and not os.path.isdir("/dev/shm"):
        return "no /dev/shm, where processes of MPICH on one host meet"
    # In a process of its own, as importing it is MPI_Init().
    probe = run([sys.executable, "-c", "from mpi4py import MPI; print(MPI.Get_library_version())"])
    if "MPICH" not in probe.stdout:
        return f"no MPICH, which speaks PMI-1: mpi4py says {(probe.stdout + probe.stderr)[:80]!r}"
    return ""
