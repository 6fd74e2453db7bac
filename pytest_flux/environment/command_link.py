"""Put the `flux` command of an embedded instance on PATH although the path of its run directory has a colon.

PATH has no way to quote its separator. So brokers get a link to their ``bin``, in the same way as those of a pytest
run get the command that they share. The run directory and the URIs stay as the user has named them.
"""

from __future__ import annotations

from pytest_flux.environment import scratch
from pytest_flux.environment.temporary_rundir import make_temporary_directory, record_nested, temporary_parent
from pytest_flux.system.unpatched import os

VARIABLE = "PYTEST_FLUX_BIN"
"""Names the directory that brokers put on PATH instead of their own ``bin``."""


def link_commands(rundir: str) -> str | None:
    """If a link is needed, create it, and export it for this process and its children. Raises OSError.

    Return the new temporary directory that contains the link. The caller must remove it.
    """
    if os.pathsep not in rundir or os.environ.get(VARIABLE):
        return None
    parent = temporary_parent(os.environ)
    directory = make_temporary_directory("/tmp" if os.pathsep in parent else parent)
    try:
        os.symlink(f"{os.path.realpath(scratch.bin_parent(rundir))}/bin", f"{directory}/bin")
    except OSError:
        os.rmdir(directory)
        raise
    record_nested(directory, os.environ)
    os.environ[VARIABLE] = f"{directory}/bin"
    return directory
