"""Let a program follow the clock although its environment was copied before the block, or made from scratch.

Parsl, for example, copies ``os.environ`` when it is imported, and runs its own `flux start` with that copy. Such a
program gets the clock and the host names of its parent. It does not get the address of the instance, which it
would not have on a cluster either.
"""

from __future__ import annotations

from collections.abc import Mapping

from pytest_flux.environment import child_environment, clock_socket, fake_node, following, site_environ
from pytest_flux.environment.environ_changes import IMPLICIT
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os


def on_clock(environ: Mapping[str, str], directory: str) -> dict[str, str] | None:
    """A copy of ``environ`` for a child that follows the clock at ``directory``; None if no change is needed."""
    result = dict(environ)
    if _needs_parents_clock(result, directory):
        has_path = "PATH" in result and _is_copy(result)
        _lend_clock(result, with_commands=has_path)
        _lend_host_names(result, with_commands=has_path)
    elif not following.lacks(result, directory):
        return None
    elif IMPLICIT in result and isinstance(result.get("PATH"), str):
        # This copy has the clock only because the whole test runs inside its instance. It may have another PATH.
        child_environment.contribute(result, "clock", clock_socket.SLEEP_DIRECTORY, moves=False)
    following.invite(result, directory)
    return result


def _needs_parents_clock(environ: Mapping[str, str], directory: str) -> bool:
    clock = os.environ.get(clock_socket.VARIABLE, "")
    if following.directory_of(clock) != directory or not all(isinstance(name, str) for name in environ):
        return False
    if clock_socket.VARIABLE in environ:
        # A tool that was first imported in an earlier test has saved the clock of an instance that is gone.
        return environ[clock_socket.VARIABLE] != clock and not os.path.exists(environ[clock_socket.VARIABLE])
    # An environment that has only the invitation was copied in this block, and has had its clock removed on purpose.
    return environ.get(following.VARIABLE) != directory and not _is_of_other_instance(environ)


def _is_of_other_instance(environ: Mapping[str, str]) -> bool:
    """Whether this is the ``env`` of another instance of the test."""
    uri = os.fsdecode(instance_uri(environ))
    path = "/" + uri.partition("://")[2].partition("/")[2]
    return STARTED_BY in environ and uri not in ("", instance_uri(os.environ)) and os.path.exists(path)


def _is_copy(environ: Mapping[str, str]) -> bool:
    """Whether it has most of the variables with which we have started. Otherwise, its PATH was chosen on purpose."""
    entries = filter(None, process_table.environment_of(os.getpid()).split(b"\0"))
    names = {os.fsdecode(entry.partition(b"=")[0]) for entry in entries} & os.environ.keys()
    return 2 * len(names & environ.keys()) >= len(names)


def _lend_clock(environ: dict[str, str], *, with_commands: bool) -> None:
    environ[clock_socket.BORROWED] = "1"
    _copy(environ, clock_socket.VARIABLE, "PYTEST_FLUX_PYTHON")
    if with_commands:
        child_environment.contribute(environ, "clock", clock_socket.SLEEP_DIRECTORY, moves=False)


def _lend_host_names(environ: dict[str, str], *, with_commands: bool) -> None:
    """A tool passes its host name to its child, which resolves the name and compares it with its own."""
    _copy(environ, site_environ.HOSTS_FILE, fake_node.HOST)
    if fake_node.HOST in environ and with_commands:
        child_environment.contribute(environ, "fake node", fake_node.COMMANDS, moves=False)


def _copy(environ: dict[str, str], *names: str) -> None:
    for name in names:
        environ.pop(name, None)
        if name in os.environ:
            environ[name] = os.environ[name]
