"""Recognize a stand-in behind symbolic links. Where programs are forbidden, its executable is a link itself."""

from __future__ import annotations

from pytest_flux.feature_support.stand_in import LINK_SUFFIX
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
