"""Put the directories of stand-ins on PATH, and take them off again."""

from __future__ import annotations

from collections.abc import Iterable, MutableMapping
from itertools import filterfalse

from pytest_flux.environment.child_environment import SHELL_RC_PATH, contribute, entries, withdraw
from pytest_flux.environment.login_shell import keep_directories, kept_directories
from pytest_flux.system.unpatched import os


def add_to_path(environ: MutableMapping[str, str], *directories: str) -> None:
    """Put directories at the front of PATH, also for login shells and job shells."""
    if directories:
        contribute(environ, "stand-in", *directories)
        environ[SHELL_RC_PATH] = os.pathsep.join(dict.fromkeys([*directories, *_of_job_shells(environ)]))
        keep_directories(environ, list(dict.fromkeys([*directories, *kept_directories(environ)])))


def remove_from_path(environ: MutableMapping[str, str], *directories: str) -> None:
    """Undo :func:`add_to_path`."""
    if not directories:
        return
    withdraw(environ, "stand-in", *directories)
    if others := _without(_of_job_shells(environ), directories):
        environ[SHELL_RC_PATH] = os.pathsep.join(others)
    else:
        environ.pop(SHELL_RC_PATH, None)
    keep_directories(environ, _without(kept_directories(environ), directories))


def _of_job_shells(environ: MutableMapping[str, str]) -> list[str]:
    return list(filter(None, entries(environ, SHELL_RC_PATH)))


def _without(places: list[str], directories: Iterable[str]) -> list[str]:
    return list(filterfalse(set(directories).__contains__, places))
