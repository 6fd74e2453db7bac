"""``flux-start --link``: provide the `flux` command without flux-core."""

from __future__ import annotations

import sys

from pytest_flux.launcher.engine import installed_flux
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system.unpatched import os


def link(directory: str, target: str | None) -> None:
    """Write a `flux` command into ``directory``. It can start an instance, or use a running one.

    If FLUX_URI is not set, the `flux` command uses the instance that ``target`` names, as for ``--attach``. Raises
    LaunchError if the new file would hide an installed Flux, or replace a file that is not ours.
    """
    from pytest_flux.embedded.flux_script import (
        flux_script,
        is_flux_script,
        link_python_command,
        program_for,
        write_script,
    )

    path = os.path.join(directory, "flux")
    real = installed_flux(os.environ)
    if real is not None:
        raise LaunchError(f"--link={directory}: {path} would hide the installed Flux at {real}")
    uri = None
    if target is not None:
        uri = _uri_of(target)
    try:
        if os.path.lexists(path) and not is_flux_script(path):
            raise LaunchError(f"--link={directory}: {path} exists and was not created by --link; remove it first")
        os.makedirs(directory, exist_ok=True)
        write_script(path, flux_script(sys.executable, program_for("run_linked", uri)))
        link_python_command(directory)
    except OSError as error:
        raise LaunchError(f"--link={directory}: {error.filename or path}: {error.strerror}") from None
    places = [os.path.realpath(place) for place in os.environ.get("PATH", os.defpath).split(os.pathsep)]
    known = os.path.realpath(directory) in places
    print(f"{path}: " + ("it is on PATH" if known else f"put {os.path.abspath(directory)} on PATH"))


def _uri_of(target: str) -> str:
    from pytest_flux.launcher.attach import find_instance

    try:
        return find_instance(target)
    except (OSError, ValueError) as error:
        raise LaunchError(f"--attach={target}: {getattr(error, 'strerror', None) or error}") from None
