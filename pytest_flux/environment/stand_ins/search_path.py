"""Put the directory of a stand-in on PATH, and take it off again."""

from __future__ import annotations

from collections.abc import MutableMapping

from pytest_flux.environment.child_environment import SHELL_RC_PATH, contribute, withdraw
from pytest_flux.environment.login_shell import keep_directories, kept_directories
from pytest_flux.system.unpatched import os


def add_to_path(environ: MutableMapping[str, str], directory: str) -> None:
    """Put ``directory`` at the front of PATH, also for login shells and job shells."""
    remove_from_path(environ, directory)
    contribute(environ, "stand-in", directory)
    environ[SHELL_RC_PATH] = os.pathsep.join(filter(None, [directory, environ.get(SHELL_RC_PATH)]))
    keep_directories(environ, [directory, *kept_directories(environ)])


def remove_from_path(environ: MutableMapping[str, str], directory: str) -> None:
    """Undo :func:`add_to_path`."""
    withdraw(environ, "stand-in", directory)
    if others := [
        place for place in environ.pop(SHELL_RC_PATH, "").split(os.pathsep) if place not in ("", directory)
    ]:
        environ[SHELL_RC_PATH] = os.pathsep.join(others)
    keep_directories(environ, [place for place in kept_directories(environ) if place != directory])
