"""The environment of an instance: the variables that programs need to connect to it and to find its `flux`."""

from __future__ import annotations

import errno
import itertools

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.rexec import FLAG_STDOUT
from pytest_flux.system import login_node, python_path
from pytest_flux.system.clock_socket import with_clock
from pytest_flux.system.login_shell import keep_our_flux
from pytest_flux.system.unpatched import os, shutil

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from pytest_flux.client.connection import Connection

_VARIABLES = ("FLUX_CONNECTOR_PATH", "FLUX_EXEC_PATH", "FLUX_MODULE_PATH", "FLUX_START_URI", "PYTEST_FLUX_PYTHON")
# Variables that are lists, with their separators. An installed Flux adds its own directories to these lists.
_LISTS = {"MANPATH": ":", "LUA_PATH": ";", "LUA_CPATH": ";"}


def ask_environment(flux: Connection, timeout: float) -> dict[str, str]:
    """Ask rank 0 to run a program that prints its environment. A guest may not, and only learns the PATH."""
    command = {"cmdline": ["/usr/bin/env", "-0"], "cwd": "/", "env": {}, "opts": {}, "channels": []}
    rpc = flux.rpc("rexec.exec", {"cmd": command, "flags": FLAG_STDOUT}, nodeid=0, streaming=True, timeout=timeout)
    try:
        output = "".join(answer.get("io", {}).get("data", "") for answer in rpc)
    except FluxError as error:
        if error.errnum != errno.EPERM:
            raise
        from pytest_flux.client.system_instance import guest_path

        return {"PATH": guest_path(flux)}
    pairs = (item.partition("=") for item in output.split("\0") if item)
    return {name: value for name, _, value in pairs}


def enter(
    environ: Mapping[str, str], uri: str, inside: Mapping[str, str], others: Iterable[str] = ()
) -> dict[str, str]:
    """Return ``environ`` with the variables that programs need for the instance at ``uri``.

    ``inside`` is the result of :func:`ask_environment`. Most of its variables are those of the user who started the
    instance, and are ignored. ``others`` has the names of further variables to take from ``inside``.
    """
    result = dict(environ)
    login_node.log_out(result)
    if environ.get("FLUX_URI") != uri and environ.get("FLUX_KVS_NAMESPACE", "").startswith("job-"):
        # We are in a job of another instance. The instance at `uri` does not have the KVS namespace of that job.
        del result["FLUX_KVS_NAMESPACE"]
    for name in (*_VARIABLES, *others):
        result.pop(name, None)
        if name in inside:
            result[name] = inside[name]
    for name, separator in _LISTS.items():
        if name in inside:
            result[name] = _join(inside[name], environ.get(name), separator)
    result["PATH"] = _with_command(environ.get("PATH", os.defpath), inside.get("PATH", ""))
    is_embedded = python_path.STAND_IN in inside.get("PYTHONPATH", "").split(os.pathsep)
    modules = python_path.with_stand_in(environ) if is_embedded else python_path.without_stand_in(environ)
    result.pop("PYTHONPATH", None)
    if modules is not None:
        result["PYTHONPATH"] = modules
    result = with_clock(result, inside)
    if inside.get(login_node.SYSTEM_URI) == uri:
        return login_node.log_in(result, inside)
    if is_embedded:
        keep_our_flux(result)
    return {**result, "FLUX_URI": uri}


def _join(inside: str, ours: str | None, separator: str) -> str:
    """Merge two lists: put the entries of ``inside`` before ``ours``, but stop at the first one that ``ours`` has."""
    if ours is None:
        return inside
    places = ours.split(separator)
    return separator.join([*itertools.takewhile(lambda place: place not in places, inside.split(separator)), *places])


def _with_command(path: str, inside: str) -> str:
    """Prepend the directory of the instance's `flux` to PATH, unless PATH already finds the same `flux`."""
    command, found = shutil.which("flux", path=inside), shutil.which("flux", path=path)
    if command is None or (found is not None and os.path.samefile(found, command)):
        return path
    return os.pathsep.join([os.path.dirname(command), path])
