"""The directory from which any Python can import `flux`, for ``flux env`` and ``flux config builtin python_path``.

The wheel's files lie in site-packages, whose other packages must stay hidden from a tool with an environment of its
own. So, like flux-core, we name a directory with two links, `flux` and `_flux`. It is created on demand beside the
instance's `flux` command, and is removed with it.
"""

from __future__ import annotations

import os
from contextlib import suppress

from pytest_flux.embedded.flux_script import is_flux_script
from pytest_flux.environment import command_link, login_node, python_path, scratch


def bindings_directory() -> str:
    """Return the directory. Without an embedded instance or the package `flux`, it has only our ``_flux``."""
    library = python_path.find_library(os.environ)
    scheme, _, socket = login_node.instance_uri(os.environ).partition("://")
    commands = f"{scratch.bin_parent(os.path.dirname(socket))}/bin"
    if os.pathsep in commands:
        # PYTHONPATH cannot name that directory.
        commands = os.environ.get(command_link.VARIABLE, commands)
    with suppress(OSError):
        if library is not None and scheme == "local" and is_flux_script(f"{commands}/flux"):
            directory = f"{commands}/{scratch.BINDINGS_LINKS}"
            os.makedirs(directory, exist_ok=True)
            for name, target in (("flux", f"{library}/flux"), ("_flux", f"{python_path.REPLACEMENT}/_flux")):
                with suppress(FileExistsError):
                    os.symlink(os.path.realpath(target), f"{directory}/{name}")
            return directory
    return python_path.REPLACEMENT
