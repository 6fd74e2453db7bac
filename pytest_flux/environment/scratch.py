"""The place of an instance's scratch files.

A run directory that the user has chosen is shared with tests and jobs, so no name in it is safe from them. The
launcher therefore creates a *scratch directory* in it, and every file whose place we may choose goes there. Any other
run directory is ours alone, and is its own scratch directory. ``launcher/directories/leftovers.py`` does the cleanup.
"""

from __future__ import annotations

from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

NAME = ".pytest-flux-scratch"
"""The name of the scratch directory in a run directory of the user."""

OUTSIDE = "outside"
"""Its subdirectory with the links that :func:`record` makes."""

MARK = ".pytest-flux-nested"
"""The link in a recorded directory that leads back to the run directory with the record."""

FINDINGS = "pytest-flux-findings"
"""The file of ``findings/log.py``."""

BINDINGS_LINKS = ".flux-bindings"
"""The directory beside ``bin/flux`` with links to the Python bindings."""


def directory_of(rundir: str) -> str:
    """The directory for the scratch files of the instance in ``rundir``."""
    path = f"{rundir}/{NAME}"
    return path if os.path.isdir(path) else rundir


def rundir_of(directory: str) -> str:
    """The inverse of :func:`directory_of`."""
    return directory.removesuffix(f"/{NAME}")


def bin_parent(rundir: str) -> str:
    """The parent of the instance's ``bin/flux``. As in flux-core, it is ``rundir``, unless that had a ``bin``."""
    path = f"{rundir}/{NAME}"
    return path if os.path.isdir(f"{path}/bin") else rundir


def find_spools(environ: Mapping[str, str], parent_uri: str) -> str:
    """The directory for the spool of a nested instance. Its job may have been submitted with ``--env=-*``."""
    from pytest_flux.protocol import job_spool

    rundir = parent_uri.removeprefix("local://").rpartition("/")[0]
    return environ.get(job_spool.VARIABLE) or f"{directory_of(rundir)}/{job_spool.DIRECTORY}"


def record(rundir: str, path: str) -> None:
    """Have a new socket or nested run directory removed with the scratch directory in ``rundir``.

    Such paths must be short, so they cannot be inside the scratch directory.
    """
    parent, name = os.path.split(path)
    try:
        os.symlink(f"{os.path.realpath(parent)}/{name}", f"{rundir}/{NAME}/{OUTSIDE}/{name}")
        if os.path.isdir(path):
            os.symlink(os.path.realpath(rundir), f"{path}/{MARK}")
    except OSError:
        # The run directory is not the user's, or the instance has ended.
        return
