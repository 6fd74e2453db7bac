"""The test's access to a sandbox: ``path()``, ``run()`` and ``program()``."""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path  # noqa: TID251 - for the test itself
from typing import Any

from pytest_flux.sandbox.link_guard import guard_links
from pytest_flux.sandbox.read_only import lock_all
from pytest_flux.sandbox.view import Sandbox
from pytest_flux.system.unpatched import os, shutil, subprocess


def path_for_test(sandbox: Sandbox | None, path: str) -> Path:
    """See ``FluxInstance.path``. The test is not confined, so a mistake must not give it the path of a real file."""
    if sandbox is None:
        raise ValueError(f"path({path!r}): this instance has no sandbox; use @pytest.mark.flux(sandbox=DIRECTORY)")
    absolute = _absolute(os.path.expanduser(path))
    # The file may be a link that leads out of its directory.
    sandbox.make_private(os.path.dirname(absolute))
    sandbox.make_private(absolute)
    place = sandbox.locate(absolute)
    if sandbox.is_in_large_part(absolute):
        raise ValueError(
            f"path({path!r}): sandbox_copy= has not copied {place}, because it is large or unreadable; "
            "to replace it, first unlink path(DIRECTORY) / NAME"
        )
    if not (sandbox.is_private(absolute) or sandbox.is_writable(absolute)):
        if sandbox.is_private(os.path.dirname(absolute)):
            raise ValueError(
                f"path({path!r}) leads to the real {place}; to replace a link, first unlink path(DIRECTORY) / NAME"
            )
        raise ValueError(
            f"path({path!r}): {place} is not in a directory of the sandbox; add one to sandbox= or sandbox_copy="
        )
    guard_links(sandbox, place if os.path.isdir(place) else os.path.dirname(place))
    # The guard does this for Python. But a subprocess or C library may create files too, such as SQLite's journal.
    _unlock_parent(sandbox, place)
    sandbox.unlock(place)
    return Path(place)


def _unlock_parent(sandbox: Sandbox, place: str) -> None:
    parent = os.path.dirname(place)
    while not os.path.exists(parent):
        parent = os.path.dirname(parent)
    sandbox.unlock(parent)


def run_inside(
    sandbox: Sandbox,
    run: Callable[[Sequence[str], dict[str, Any]], subprocess.CompletedProcess[str]],
    argv: Sequence[str] | str,
    options: dict[str, Any],
) -> subprocess.CompletedProcess[str]:
    """Call ``run`` with arguments for ``subprocess.run`` that start the program in the sandbox."""
    given = [argv] if isinstance(argv, (str, bytes, os.PathLike)) else argv
    words = [os.fsdecode(word) for word in given]
    if options.get("shell"):
        words[:0] = ["/bin/sh", "-c"]
    words[0] = os.fsdecode(options.get("executable") or words[0])
    cwd = _absolute(os.fsdecode(options.get("cwd") or os.getcwd()))
    # bubblewrap would report these two mistakes with exit code 1, as if the program had run.
    if not sandbox.has_directory(cwd):
        raise FileNotFoundError(errno.ENOENT, "No such directory in the sandbox; add it to sandbox=", cwd)
    _check_program(sandbox, words[0], cwd, os.get_exec_path(options["env"]))
    lock_all()
    # A timeout kills only bubblewrap's own process, which is the program's parent.
    with sandbox.command(cwd, "--die-with-parent") as (prefix, descriptors):
        inherited = (*options.get("pass_fds", ()), *descriptors)
        ours = {"shell": False, "executable": None, "cwd": "/", "pass_fds": inherited, "close_fds": True}
        try:
            done = run([*prefix, *words], options | ours)
        except subprocess.TimeoutExpired as error:
            error.cmd = argv
            raise
    done.args = argv
    return done


def _check_program(sandbox: Sandbox, name: str, cwd: str, search_path: Sequence[str]) -> None:
    number = errno.ENOENT
    if "/" in name:
        search_path = [""]
    for directory in search_path:
        path = sandbox.locate(os.path.join(cwd, directory, name))
        if os.path.isfile(path) and os.access(path, os.X_OK):
            return
        if os.path.exists(path):
            number = errno.EACCES
    raise OSError(number, f"{os.strerror(number)} in the sandbox", name)


def install_stand_in(sandbox: Sandbox, name: str, executable: str) -> None:
    """Copy the ``executable`` of a stand-in to the path ``name``, if that is in a private directory."""
    directory, file = os.path.split(_absolute(name))
    sandbox.make_private(directory)
    is_ours = sandbox.is_private(_absolute(name)) or sandbox.is_in_large_part(_absolute(name))
    if is_ours and sandbox.has_directory(_absolute(name)):
        raise ValueError(
            f"program({name!r}): this is a directory in the sandbox; sandbox= takes the directory of a program, "
            "not its own path"
        )
    if sandbox.is_private(directory):
        path = os.path.join(sandbox.locate(directory), file)
        _unlock_parent(sandbox, path)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        # An existing link may lead to a real file.
        with suppress(FileNotFoundError):
            os.unlink(path)
        if os.path.islink(executable):
            # The file system runs no programs, so a copy would be useless.
            os.symlink(executable, path)
        else:
            shutil.copy(executable, path)
        lock_all()


def _absolute(path: str) -> str:
    """Unlike ``os.path.abspath``, keep ``..``, whose meaning depends on links."""
    return path if os.path.isabs(path) else os.path.join(os.getcwd(), path)
