"""The environment of an instance: the variables that programs need to connect to it and to find its `flux`."""

from __future__ import annotations

import errno
import itertools
import sys
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from pytest_flux import _host
from pytest_flux.environment import child_environment, login_node, python_path, topology
from pytest_flux.environment.clock_socket import with_clock
from pytest_flux.environment.login_shell import keep_directories, keep_our_flux, kept_directories
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import is_job_namespace
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.rexec import FLAG_STDOUT
from pytest_flux.system.package import OWN_COMMANDS
from pytest_flux.system.unpatched import os, shutil

if TYPE_CHECKING:
    from pytest_flux.client.connection import Connection

_VARIABLES = ("FLUX_CONNECTOR_PATH", "FLUX_EXEC_PATH", "FLUX_MODULE_PATH", "FLUX_START_URI", "PYTEST_FLUX_PYTHON")
# Variables that are lists, with their separators. An installed Flux adds its own directories to these lists.
_LISTS = {"MANPATH": ":", "LUA_PATH": ";", "LUA_CPATH": ";"}
_SUBCOMMANDS = "/libexec/flux/cmd"


def ask_environment(flux: Connection, timeout: float, *, is_embedded: bool = False) -> dict[str, str]:
    """Ask rank 0 to run a program that prints its environment. A guest may not, and only learns the PATH.

    If the broker ``is_embedded`` and of this release, it answers without running the program.
    """
    command = {"cmdline": ["/usr/bin/env", "-0"], "cwd": "/", "env": {}, "opts": {}, "channels": []}
    try:
        if is_embedded:
            answers = [flux.rpc("rexec.environ", nodeid=0).get(timeout)]
        else:
            payload = {"cmd": command, "flags": FLAG_STDOUT}
            answers = list(flux.rpc("rexec.exec", payload, nodeid=0, streaming=True, timeout=timeout))
    except FluxError as error:
        if error.errnum != errno.EPERM:
            raise
        from pytest_flux.client.system_instance import guest_path

        return {"PATH": guest_path(flux)}
    output = os.fsdecode(b"".join(decode_io(answer["io"]).data for answer in answers if "io" in answer))
    pairs = (item.partition("=") for item in output.split("\0") if item)
    return {name: value for name, _, value in pairs}


def enter(
    environ: Mapping[str, str], uri: str, inside: Mapping[str, str], others: Iterable[str] = ()
) -> dict[str, str]:
    """Return ``environ`` with the variables that programs need for the instance at ``uri``.

    ``inside`` is the result of :func:`ask_environment`. Most of its variables are those of the user who started the
    instance, and are ignored. ``others`` has the names of further variables to take from ``inside``.
    """
    result = {"PATH": os.defpath, **environ}
    login_node.log_out(result)
    if environ.get("FLUX_URI") != uri and is_job_namespace(environ.get("FLUX_KVS_NAMESPACE", "")):
        # We are in a job of another instance. The instance at `uri` does not have the KVS namespace of that job.
        del result["FLUX_KVS_NAMESPACE"]
    # The directories of a Flux that exists only on another host would hide those of the local one.
    is_installed_here = not uri.startswith("ssh://") or _find_command(inside) is not None
    names = list(others)
    if is_installed_here:
        names = [*_VARIABLES, *names]
    for name in names:
        result.pop(name, None)
        if name in inside:
            result[name] = inside[name]
    if not is_installed_here:
        result.pop("FLUX_START_URI", None)
    for name, separator in _LISTS.items():
        if name in inside:
            result[name] = _join(inside[name], environ.get(name), separator)
    _add_command(result, inside)
    topology.adopt(result, inside)
    if _is_embedded(inside):
        python_path.add_bindings(result)
    else:
        python_path.remove_bindings(result)
    result = with_clock(result, inside)
    if inside.get(login_node.SYSTEM_URI) == uri:
        return login_node.log_in(result, inside)
    if _is_embedded(inside):
        keep_our_flux(result)
    return {**result, "FLUX_URI": uri}


def complete_for_real_brokers(environ: dict[str, str], inside: Mapping[str, str]) -> None:
    """Add what embedded brokers give every job: the topology, `flux`, also in login shells, and ``import flux``."""
    topology.adopt(environ, inside)
    # A job may start a nested instance.
    _host.current().facts().hide_slurm_job(environ)
    # Only a guest on a cluster lacks the variable. Our bindings cannot sign jobs, and the nodes may lack our files.
    if _is_embedded(inside) or "FLUX_MODULE_PATH" not in inside:
        return
    if _find_command(environ) is None:
        _add_command(environ, inside)
    if (command := _find_command(inside)) is not None:
        directory = os.path.dirname(os.path.realpath(command))
        keep_directories(environ, list(dict.fromkeys([*kept_directories(environ), directory])))
    python_path.add_bindings(environ)


def _is_embedded(inside: Mapping[str, str]) -> bool:
    # A real Flux inside an embedded instance puts its own directory first.
    return inside.get("FLUX_MODULE_PATH", "").partition(":")[0].endswith("/embedded/libexec")


def _join(inside: str, ours: str | None, separator: str) -> str:
    """Merge two lists: put the entries of ``inside`` before ``ours``, but stop at the first one that ``ours`` has."""
    if ours is None:
        return inside
    places = ours.split(separator)
    return separator.join([*itertools.takewhile(lambda place: place not in places, inside.split(separator)), *places])


def _add_command(environ: dict[str, str], inside: Mapping[str, str]) -> None:
    """Add the directory of the instance's `flux` to PATH, unless PATH already finds the same `flux`.

    If this host has no `flux` at all, add ours. Jobs inherit PATH, so the instance's directory still comes first.
    """
    command, found = _find_command(inside), _find_command(environ)
    if command is not None and (found is None or not os.path.samefile(found, command)):
        child_environment.contribute(environ, "flux", os.path.dirname(command))
    elif found is None:
        places = inside.get("FLUX_EXEC_PATH", "").split(":")
        remote = [f"{place.removesuffix(_SUBCOMMANDS)}/bin" for place in places if place.endswith(_SUBCOMMANDS)]
        child_environment.contribute(environ, "flux", *remote[:1], OWN_COMMANDS, moves=False)
        environ["PYTEST_FLUX_PYTHON"] = sys.executable


def _find_command(environ: Mapping[str, str]) -> str | None:
    return shutil.which("flux", path=environ.get("PATH", os.defpath))
