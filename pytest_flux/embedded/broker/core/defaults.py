"""Defaults of an embedded broker: attribute values, and the environment of the programs that it runs."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping

from pytest_flux.environment import child_environment, command_link, python_path, scratch
from pytest_flux.protocol import schedulers
from pytest_flux.protocol.release import FOLLOWED
from pytest_flux.system.package import LIBEXEC

VERSION = FOLLOWED
"""The release of flux-core whose protocols and attributes this broker has. Tools compare it with their own."""

ATTRIBUTES = {
    "broker.cleanup-timeout": "none",
    "broker.quorum-warn": "1m",
    "broker.rc1_path": "",
    "broker.rc3_path": "",
    "broker.sd-stop-timeout": "none",
    "broker.shutdown-timeout": "none",
    "broker.shutdown-warn": "1m",
    "broker.unload-builtins-timeout": "1m",
    "content.hash": "sha1",
    "tbon.prefertcp": "0",
}
"""The values of flux-core, except rc1 and rc3: the services that those scripts load are built in here."""

BUILTIN = {
    "confdir": "/etc/flux",
    "connector_path": LIBEXEC,
    "datadir": "/usr/share/flux",
    "exec_path": LIBEXEC,
    "libexecdir": LIBEXEC,
    "module_path": LIBEXEC,
    "python_path": python_path.REPLACEMENT,
    "rc1_path": "",
    "rc3_path": "",
    "rundir": "/run/flux",
}
"""The values of `flux config builtin`: the paths compiled into flux-core, except those of its own parts."""


def command_directory(rundir: str) -> str:
    """The directory of the `flux` that programs get: that of the pytest run, the rundir's, or a link to that."""
    return os.environ.get(command_link.VARIABLE) or os.path.join(scratch.bin_parent(rundir), "bin")


def _exec_path(base: Mapping[str, str]) -> str:
    """Our directory of subcommands, followed by the user's. A directory with a broker belongs to another Flux."""
    places = filter(os.path.isdir, base.get("FLUX_EXEC_PATH", "").split(":"))
    of_user = [place for place in places if not os.path.exists(f"{place}/flux-broker")]
    return ":".join([LIBEXEC, *of_user])


def environ(rundir: str, base: Mapping[str, str]) -> dict[str, str]:
    """Return ``base`` with the variables that all programs of an embedded instance get.

    flux-core's `flux` command sets the same variables, except PYTHONPATH, which ``flux env`` adds.
    """
    scheduler = os.environ.get(schedulers.VARIABLE)
    result = {
        **({schedulers.VARIABLE: scheduler} if scheduler else {}),
        **base,
        "FLUX_CONNECTOR_PATH": LIBEXEC,
        "FLUX_EXEC_PATH": _exec_path(base),
        "FLUX_MODULE_PATH": LIBEXEC,
        # The scripts in those directories need it.
        "PYTEST_FLUX_PYTHON": sys.executable,
    }
    child_environment.contribute(result, "flux", command_directory(rundir))
    python_path.add_bindings(result)
    return result
