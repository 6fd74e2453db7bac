"""Commands with which users can attach to an instance from another terminal."""

from __future__ import annotations

import shlex
import sys

from pytest_flux.system.unpatched import os, shutil


def program() -> str:
    """The command that runs the `flux-start` of this Python: its name if PATH leads to it, else its path."""
    beside = os.path.join(os.path.dirname(sys.executable), "flux-start")
    found = shutil.which("flux-start")
    if not os.path.exists(beside):
        return "flux-start" if found else f"{shlex.quote(sys.executable)} -m pytest_flux.launcher.flux_start"
    return "flux-start" if found and os.path.samefile(found, beside) else shlex.quote(beside)


def attach_command(uri: str) -> str:
    """The command that opens a shell inside an instance."""
    return f"{program()} --attach {shlex.quote(uri)}"
