"""The functions that `flux` scripts call. A script imports one of them, and nothing else of this package.

The scripts of ``flux-start --link`` outlive upgrades, so do not move or rename :func:`run_linked`.

Further imports must follow ``prefer_installed()``, or modules of the user's project could hide standard ones.
"""

from __future__ import annotations

import sys

from pytest_flux.environment.python_path import prefer_installed
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import os


def run_linked(uri: str | None) -> int:
    """Run the command that ``flux-start --link`` has written. ``uri`` is the default for FLUX_URI."""
    prefer_installed()
    if sys.argv[1:2] == ["start"]:
        # Tell the launcher where the broker is. Otherwise it would ask each `flux` on PATH, beginning with this one.
        os.environ.setdefault("FLUX_EXEC_PATH", LIBEXEC)
    elif uri is not None:
        os.environ.setdefault("FLUX_URI", uri)
    return _run_command()


def run_in_instance(system_uri: str | None) -> int:
    """Run the command of one instance. Like an installed `flux`, it knows ``system_uri`` in an empty environment."""
    prefer_installed()
    from pytest_flux.environment.login_node import SYSTEM_URI

    if system_uri:
        os.environ[SYSTEM_URI] = system_uri
    return _run_command()


def run_in_session(link: str) -> int:
    """Run the command that serves all instances of a pytest run. The target of ``link`` is the system URI."""
    prefer_installed()
    from pytest_flux.embedded.commands.run_wide import find_instance

    find_instance(link)
    return _run_command()


def _run_command() -> int:
    from pytest_flux.embedded.commands.flux import main

    return main()
