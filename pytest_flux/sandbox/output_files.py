"""Let a job shell record that the paths of its output files are those of a sandbox, and readers find the files."""

from __future__ import annotations

from collections.abc import Mapping

from pytest_flux.sandbox import MARKER, is_inside
from pytest_flux.system.unpatched import os


def note_sandbox(redirect: dict[str, object]) -> None:
    """Add the sandbox of this process, if any, to the context of a ``redirect`` event."""
    if is_inside():
        redirect["sandbox"] = os.readlink(MARKER)


def locate_output(redirect: Mapping[str, object], path: str) -> str:
    """Return the place at which we find ``path``, the file of a ``redirect`` event. Raises OSError."""
    if "sandbox" not in redirect or is_inside():
        return path
    from pytest_flux.sandbox.view import Sandbox

    return Sandbox(str(redirect["sandbox"])).locate(path)
