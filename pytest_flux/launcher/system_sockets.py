"""Find the sockets of this machine's system instance, without connecting to them."""

from __future__ import annotations

import stat
from collections.abc import Mapping

from pytest_flux.launcher.engine import commands_on_path, is_installed
from pytest_flux.launcher.flux_answer import ask
from pytest_flux.system.unpatched import os

_rundirs: dict[str, str] = {}
"""Cached answers of `flux` commands."""


def system_sockets(environ: Mapping[str, str]) -> list[str]:
    """The paths at which libflux looks for a system instance: that of packages, and those of each Flux on PATH."""
    rundirs = ["/run/flux"]
    for command in commands_on_path(environ):
        if is_installed(command):
            if command not in _rundirs:
                answer = ask(command, [command, "config", "builtin", "rundir"], environ)
                _rundirs[command] = os.fsdecode(answer).strip()
            rundirs.append(_rundirs[command])
    return [f"{rundir}/local" for rundir in dict.fromkeys(rundirs) if rundir]


def find_system_sockets(environ: Mapping[str, str]) -> list[str]:
    """Those of :func:`system_sockets` that exist. Even a connection would be contact with the cluster."""
    return list(filter(_is_socket, system_sockets(environ)))


def find_system_socket(environ: Mapping[str, str]) -> str:
    """The first of them; '' if this machine has no system instance."""
    return next(iter(find_system_sockets(environ)), "")


def _is_socket(path: str) -> bool:
    try:
        return stat.S_ISSOCK(os.stat(path).st_mode)
    except OSError:
        return False
