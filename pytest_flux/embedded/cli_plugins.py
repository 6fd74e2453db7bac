"""Find a site's submission plugins: Python files in the directories of FLUX_CLI_PLUGINPATH (flux-environment(7))."""

from __future__ import annotations

import glob
from collections.abc import Mapping

from pytest_flux.environment import python_path
from pytest_flux.system.unpatched import os

COMMANDS = ("alloc", "batch", "bulksubmit", "run", "submit")
"""The commands that load the plugins."""


def find_cli_plugins(environ: Mapping[str, str]) -> list[str]:
    """The files of the plugins."""
    path = environ.get("FLUX_CLI_PLUGINPATH_OVERRIDE", environ.get("FLUX_CLI_PLUGINPATH", ""))
    if not path:
        return []
    return [file for place in path.split(":") if place.strip() for file in glob.glob(f"{place}/*.py")]


def has_bindings() -> bool:
    """Whether Flux's Python package is installed. Plugins import it."""
    return python_path.find_library(os.environ) is not None
