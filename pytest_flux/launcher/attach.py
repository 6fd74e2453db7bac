"""`flux-start --attach`: run a shell or a command inside an instance that is already running."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NoReturn

from pytest_flux.client.control_connection import connect
from pytest_flux.client.environment import ask_environment, enter
from pytest_flux.client.handle import Flux
from pytest_flux.client.uri import resolve
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system import process_table
from pytest_flux.system.execute import execute
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import os, shutil, tempfile

_TIMEOUT = 10.0


def attach(target: str, command: Sequence[str]) -> NoReturn:
    """Execute a command, or the user's shell, inside the instance that ``target`` names. Raises LaunchError."""
    try:
        uri = find_instance(target)
        with connect(uri) as flux:
            environ = enter(os.environ, uri, ask_environment(flux, _TIMEOUT))
    except (OSError, ValueError) as error:
        raise LaunchError(f"--attach={target}: {getattr(error, 'strerror', None) or error}") from None
    argv = _argv(command, environ["PATH"])
    try:
        execute(argv[0], argv, environ)
    except OSError as error:
        raise LaunchError(f"{argv[0]}: {error.strerror}") from None


def _argv(command: Sequence[str], path: str) -> list[str]:
    """The program to execute. A single argument that names no executable is a command line for the shell."""
    shell = os.environ.get("SHELL") or "/bin/sh"
    if len(command) == 1 and shutil.which(command[0], path=path) is None:
        return [shell, "-c", command[0]]
    return list(command) or [shell]


def find_instance(target: str) -> str:
    """Find the URI of an instance, given as URI, as process id, or as ``last``. Raises ValueError, OSError."""
    if target == "last":
        return _newest()
    if target.isdecimal():
        return _of_process(int(target))
    return resolve(target)


def _newest() -> str:
    """The newest instance of this user that still answers."""
    directories = sorted({tempfile.gettempdir(), "/tmp"})
    for _, path in sorted(_sockets(directories), reverse=True):
        # Skip stale sockets quickly: a client would retry each for half a second.
        if not is_served(path):
            continue
        uri = f"local://{path}"
        try:
            with Flux(uri) as flux:
                flux.rpc("attr.get", {"name": "size"}).get(_TIMEOUT)
        except OSError:
            continue
        return uri
    raise ValueError(
        f"found no instance of yours in {' or '.join(directories)}; for one that was started with --rundir=DIR or "
        "another TMPDIR, give its URI (local://DIR/local-0) or the process id of its flux-start"
    )


def _sockets(directories: Sequence[str]) -> Iterator[tuple[float, str]]:
    """Yield the socket of each instance of this user: its creation time and its path."""
    for directory in directories:
        with os.scandir(directory) as entries:
            names = [entry.path for entry in entries if entry.name.startswith("flux-") and entry.is_dir()]
        for name in names:
            path = f"{name}/local-0"
            try:
                status = os.stat(path)
            except OSError:
                continue
            if status.st_uid == os.getuid():
                yield status.st_mtime, path


def _of_process(pid: int) -> str:
    """Find the instance of a broker, of a program that started an instance, or of a program inside an instance.

    If instances are nested, the outermost one counts. Raises ValueError if the process started several instances.
    """
    if not pid or process_table.has_exited(pid):
        raise ValueError("no such process")
    leaders = {member: uri for member in (pid, *process_table.descendants(pid)) if (uri := _uri_of_leader(member))}
    found = [uri for leader, uri in leaders.items() if leaders.keys().isdisjoint(process_table.ancestors_of(leader))]
    if len(found) > 1:
        raise ValueError(f"this process has {len(found)} instances; specify one of: {', '.join(found)}")
    return found[0] if found else resolve(f"pid:{pid}")


def _uri_of_leader(pid: int) -> str | None:
    """The URI of the instance whose rank 0 is this process; None for any other process."""
    if "broker" not in process_table.name_of(pid):
        return None
    # Identify a broker by its sockets: forked brokers show the environment of the process they were forked from.
    paths = process_table.socket_paths(pid)
    return next((f"local://{path}" for path in paths if path.endswith("/local-0")), None)
