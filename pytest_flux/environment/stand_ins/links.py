"""Recognize a stand-in by a path. Where programs are forbidden, its executable is a symbolic link itself."""

from __future__ import annotations

from pytest_flux.environment.stand_ins.stand_in import BY_PATH_SUFFIX, LINK_SUFFIX
from pytest_flux.system.unpatched import os

_MAX_LINKS = 40


def find_executable(path: str) -> str | None:
    """The executable of the stand-in that ``path`` is or leads to; None for any other file."""
    for _ in range(_MAX_LINKS):
        if os.path.islink(path + LINK_SUFFIX):
            return path
        try:
            path = os.path.join(os.path.dirname(path), os.readlink(path))
        except (OSError, ValueError):
            break
    return None


def starts_stand_in(command: str, name: str, cwd: str) -> bool:
    """Whether a task with this program and working directory starts the stand-in for ``name``, a name or a path."""
    if "/" not in command:
        return command == name
    path = os.path.join(cwd, command)
    if "/" in name and _place_of(path) == _place_of(os.path.join(cwd, name)):
        return True
    executable = find_executable(path) or ""
    return os.path.basename(executable).removesuffix(BY_PATH_SUFFIX) == os.path.basename(name)


def _place_of(path: str) -> tuple[str, str]:
    """Like the job shell, follow links to the directory, but not a link that is the program."""
    return os.path.realpath(os.path.dirname(path)), os.path.basename(path)
