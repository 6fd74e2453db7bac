"""``--flux-rundir``: the directory that contains the run directories.

Instances overlap, within a test, between tests and across the workers of pytest-xdist. So the option cannot name the
run directory itself, as ``rundir=`` does for one instance.
"""

from __future__ import annotations

from contextlib import suppress

import pytest

from pytest_flux.plugin.settings import options
from pytest_flux.system.directories import make_directory
from pytest_flux.system.unpatched import os


def parent_of(config: pytest.Config) -> str | None:
    """The directory that the option names; None without the option."""
    return options.path_of(config, "rundir")


def make_parent(config: pytest.Config) -> None:
    """Create the directory if it is missing, and then remove it after the run if it is empty. Raises UsageError."""
    path = parent_of(config)
    if path is None:
        return
    where = f"--flux-rundir, flux_rundir: {path}"
    try:
        make_directory(path)
    except OSError as error:
        if not os.path.isdir(path):
            raise pytest.UsageError(f"{where}: cannot create a directory: {error.strerror}") from None
        return
    # A worker on another host cannot know whether its neighbours still need the directory.
    if not hasattr(config, "workerinput"):
        config.add_cleanup(lambda: _remove_if_empty(path))


def _remove_if_empty(path: str) -> None:
    with suppress(OSError):
        os.rmdir(path)
