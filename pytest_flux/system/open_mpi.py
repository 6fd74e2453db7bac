"""Recognize programs that were built with Open MPI."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pytest_flux.system.unpatched import open, os

_LIBRARY = b"libmpi.so.40"
"""The library of Open MPI 3 to 5. Its name appears near the start of a program that links to it."""

_SEARCHED_BYTES = 256 * 1024
_SEARCHED_WORDS = 8


def find_program(command: Sequence[str], environ: Mapping[str, str], cwd: str) -> str | None:
    """Return the program in ``command`` that links to Open MPI. It may follow a wrapper: ``env A=b ./solve``."""
    paths = [word for word in command[:_SEARCHED_WORDS] if "/" in word]
    if command and "/" not in command[0]:
        # Skip the system's directories: reading `true` or `sleep` for every job would slow down short jobs.
        places = environ.get("PATH", "").split(os.pathsep)
        paths += [f"{place or '.'}/{command[0]}" for place in places if place not in ("/bin", "/usr/bin")]
    absolute = [path if path[0] == "/" else os.path.join(cwd, path) for path in paths]
    return next(filter(_links_to_open_mpi, absolute), None)


def _links_to_open_mpi(path: str) -> bool:
    try:
        if not os.access(path, os.X_OK) or not os.path.isfile(path):
            return False
        with open(path, "rb") as file:
            return _LIBRARY in file.read(_SEARCHED_BYTES)
    except (OSError, ValueError):
        return False
