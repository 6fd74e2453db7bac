"""`flux env` and `flux python`, and the environment in which `flux` runs commands."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client import Flux
from pytest_flux.embedded.commands.broker.attr import find_attribute
from pytest_flux.embedded.commands.command import Command, CommandError, Context
from pytest_flux.environment import child_environment, fake_node, python_path
from pytest_flux.system.package import LIBEXEC

if TYPE_CHECKING:
    from pytest_flux.protocol.options import Options

_PATHS = ("PATH", "PYTHONPATH", python_path.LIBRARIES)
_NO_BINDINGS = f"{LIBEXEC}/no-bindings"
"""The directory with a ``sitecustomize`` that explains a failed ``import flux``."""


def env(options: Options, context: Context) -> int:
    """Print the variables that `flux` sets or reads, or run a command with them."""
    from pytest_flux.embedded.commands.bindings_links import bindings_directory

    _add_python_path(bindings_directory())
    if not options.arguments:
        names = sorted(name for name in os.environ if name in _PATHS or name.startswith("FLUX_"))
        sys.stdout.writelines(f"export {assignment(name)}\n" for name in names)
        return 0
    program = options.arguments[0]
    raise CommandError(f"execvp ({program}): {become(program, options.arguments)}")


def assignment(name: str) -> str:
    """Return ``NAME='VALUE'`` for a variable. Unlike ``shlex.quote()``, flux-core quotes every value."""
    value = os.environ[name].replace("'", r"'\''")
    return f"{name}='{value}'"


def python(options: Options, context: Context) -> int:
    """Run the Python interpreter of the instance, which can import the package flux."""
    words = options.arguments
    if words[:1] == ["--help"]:
        # Print the help of `flux python`. With -h, the interpreter prints its own help.
        sys.stdout.write(context.command.parser().help())
        return 0
    if words[:1] == ["--get-path"]:
        from pytest_flux.embedded.commands.bindings_links import bindings_directory

        print(bindings_directory())
        return 0
    if words[:1] == ["--list-versions"]:
        sys.stdout.writelines(f"{name}\n" for name in _python_versions())
        return 0
    raise CommandError(become_python(words))


def become_python(words: list[str]) -> str:
    """Run the instance's Python interpreter, which can import the package flux. Return the error if that fails."""
    _add_python_path()
    if python_path.find_library(os.environ) is None and _runs_our_site(words):
        child_environment.contribute(os.environ, "bindings", _NO_BINDINGS)
    program = os.environ.get("PYTEST_FLUX_PYTHON") or sys.executable
    return f"execvp ({program}): {become(program, [program, *words])}"


def _runs_our_site(words: list[str]) -> bool:
    """Whether Python will run a ``sitecustomize`` on PYTHONPATH. If not, ours could not remove itself from there."""
    for previous, word in zip(["", *words], words, strict=False):
        if previous in ("-c", "-m") or not (word.startswith("-") or previous in ("-W", "-X")):
            break
        if word.startswith("-") and word[1:2] not in "WX" and set(word) & set("EIS"):
            return False
    return True


def _add_python_path(*directories: str) -> None:
    """Set PYTHONPATH as flux-core does: FLUX_PYTHONPATH_PREPEND, the directory of `flux`, the previous value."""
    python_path.add_bindings(os.environ)
    prepended = child_environment.entries(os.environ, "FLUX_PYTHONPATH_PREPEND")
    child_environment.contribute(os.environ, "bindings", *prepended, *directories)


def _python_versions() -> list[str]:
    """Return the Python versions in FLUX_EXEC_PATH: `python3.11` if a directory contains `flux-python3.11`."""
    paths = [os.environ.get(name, "").split(":") for name in ("FLUX_EXEC_PATH_PREPEND", "FLUX_EXEC_PATH")]
    places = [place for path in paths for place in path if os.path.isdir(place)]
    names = {name.removeprefix("flux-") for place in places for name in os.listdir(place)}
    return sorted(name for name in names if name.startswith("python") and name[6:7].isdigit())


def become(program: str, words: list[str]) -> str:
    """Replace this process by a program; search PATH if its name has no slash. Return the reason if that fails."""
    from pytest_flux.system.execute import execute

    sys.stdout.flush()
    try:
        execute(program, words, os.environ)
    except OSError as error:
        return str(error.strerror)


def enter_parent(options: Options, context: Context) -> int:
    """Set FLUX_URI and FLUX_KVS_NAMESPACE to those of the parent instance, if there is one."""
    with context.open() as flux:
        uri = find_attribute(flux, "parent-uri")
        if uri is None:
            return 0
        namespace = find_attribute(flux, "parent-kvs-namespace")
    os.environ["FLUX_URI"] = uri
    os.environ.pop("FLUX_KVS_NAMESPACE", None)
    if namespace is not None:
        os.environ["FLUX_KVS_NAMESPACE"] = namespace
    if fake_node.RANK in os.environ:
        _renumber_fake_node(uri)
    return 0


def _renumber_fake_node(uri: str) -> None:
    """Set the rank that the fake node of this task has in another instance."""
    from pytest_flux.protocol.resource_set import ResourceSet

    # If the instance does not answer, that is for the command to report, which may not even need it.
    with suppress(OSError, ValueError), Flux(uri) as flux:
        nodes = ResourceSet.decode(flux.rpc("resource.status", nodeid=0).get()["R"]).nodes
        for rank, node in nodes.items():
            if node.hostname == os.environ.get(fake_node.HOST):
                os.environ[fake_node.RANK] = str(rank)
                return


def enter_root(options: Options, context: Context) -> int:
    """Set FLUX_URI and FLUX_KVS_NAMESPACE to those of the outermost instance."""
    with context.open() as flux:
        level = flux.getattr("instance-level")
    if not level.isdecimal():
        raise CommandError(f"got invalid instance-level attribute: {level}")
    for _ in range(int(level)):
        enter_parent(options, context)
    return 0


COMMANDS = (
    Command(
        "flux env",
        env,
        usage="[OPTIONS...] [COMMAND...]",
        summary="Print the flux environment, or run COMMAND in it",
        prefix="flux",
    ),
    Command("flux python", python, usage="[PYTHON ARGUMENTS...]", summary="Run Python", takes_all=True),
)
