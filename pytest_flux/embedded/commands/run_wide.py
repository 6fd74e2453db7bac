"""The first step of the `flux` command that serves a whole pytest run (``instance/run_command.py``)."""

from __future__ import annotations

import os
import sys

from pytest_flux.environment.login_node import SYSTEM_URI, instance_uri

_SUBCOMMANDS = "/libexec/flux/cmd"


def find_instance(link: str) -> None:
    """Behave like the `flux` of the current instance. The target of ``link`` is a guest's URI, or a dead one."""
    if not instance_uri(os.environ):
        # On a login node, `flux` finds the system instance even if the environment has been cleared.
        try:
            os.environ[SYSTEM_URI] = os.readlink(link)
        except OSError:
            return
    elif command := _installed_command():
        from pytest_flux.embedded.commands.programs.env import become

        become(command, [command, *sys.argv[1:]])


def _installed_command() -> str | None:
    """The `flux` of an installed Flux, if the environment is that of one of its instances."""
    places = os.environ.get("FLUX_EXEC_PATH", "").split(":")
    first = next((place for place in places if place.endswith((_SUBCOMMANDS, "/embedded/libexec"))), "")
    return f"{first.removesuffix(_SUBCOMMANDS)}/bin/flux" if first.endswith(_SUBCOMMANDS) else None
