"""Tell the paths of an instance from those of another one that merely runs in a subdirectory."""

from __future__ import annotations

import re

from pytest_flux.environment import scratch
from pytest_flux.protocol import job_directory
from pytest_flux.system.unpatched import os


def spellings_of(rundir: str) -> list[str]:
    """The paths with which the directory of a job may begin. Newer job shells of flux-core resolve links."""
    return list(dict.fromkeys([rundir, os.path.realpath(rundir)])) if os.path.isabs(rundir) else [rundir]


def belongs_to(path: str, rundir: str) -> bool:
    """Whether a socket's URI or a job's directory is that of the instance in ``rundir``, or of one nested in it."""
    return any(_is_below(path.removeprefix("local://"), each) for each in spellings_of(rundir))


def _is_below(path: str, rundir: str) -> bool:
    if not path.startswith(f"{rundir}/"):
        return False
    name, _, rest = path.removeprefix(rundir).lstrip("/").partition("/")
    return not rest or name.startswith(job_directory.PREFIX) or _is_nested(rundir, name)


def _is_nested(rundir: str, name: str) -> bool:
    """Whether a subdirectory was created for a nested instance (``environment/temporary_rundir.py``)."""
    if not re.fullmatch(r"flux-(fake-)?[0-9A-Za-z]{6}", name):
        return False
    if os.path.basename(rundir).startswith("flux-") and scratch.directory_of(rundir) == rundir:
        return True
    # The user's directory may also be the TMPDIR of an unrelated instance.
    return os.path.realpath(f"{rundir}/{name}/{scratch.MARK}") == os.path.realpath(rundir)
