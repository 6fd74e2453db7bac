"""``role=``: tell brokers who their user is, and keep a guest's tests away from a real system instance."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from pytest_flux.launcher.spec import LaunchError
from pytest_flux.launcher.system_sockets import find_system_socket
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec

BESIDE_SYSTEM = "PYTEST_FLUX_BESIDE_SYSTEM_INSTANCE"
"""The variable with which a user accepts the remaining risk on a machine that has a system instance."""


def role_options(spec: LaunchSpec, environ: Mapping[str, str]) -> list[str]:
    """The options of an embedded broker for a guest, or for an owner on a site with guests. Raises LaunchError."""
    if spec.role == "guest":
        if reason := risk_to_cluster(environ):
            raise LaunchError(reason)
        return ["-Sguests.mode=enforce"]
    # Reports are for pytest's summary. They must not appear in the stderr of `flux-start COMMAND`.
    return ["-Sguests.mode=report"] if "broker.rc2_none=1" in spec.setattrs else []


def risk_to_cluster(environ: Mapping[str, str]) -> str:
    """Explain how a guest's programs could reach a real cluster from this machine; '' if they cannot."""
    if environ.get(BESIDE_SYSTEM, "0") not in ("", "0") or not (path := find_system_socket(environ)):
        return ""
    return (
        f"role 'guest': this machine has a Flux system instance at {path}. A guest has no FLUX_URI, so code that"
        " clears its environment and runs the installed Flux would submit real jobs. Hide the socket by putting"
        f" `{command_to_hide(path)}` before your command, run the tests elsewhere, or"
        f" set {BESIDE_SYSTEM}=1 if the tested code passes its environment on"
    )


def command_to_hide(socket: str) -> str:
    """The command prefix under which the socket of a system instance does not exist."""
    return f"bwrap --dev-bind / / --tmpfs {os.path.dirname(socket)}"
