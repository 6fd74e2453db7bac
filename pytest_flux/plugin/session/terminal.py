"""Commands with which users can attach to an instance from another terminal."""

from __future__ import annotations

import shlex
import sys
from typing import TYPE_CHECKING, Any

from pytest_flux.system.unpatched import os, shutil

if TYPE_CHECKING:
    from collections.abc import Iterable

    import pytest

    from pytest_flux.instance.flux_instance import FluxInstance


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


def show_in_debugger(config: pytest.Config, used: Iterable[tuple[str, FluxInstance]]) -> None:
    """When a test stops in a debugger, show how to attach to its instances. ``used`` has them by fixture name."""
    terminal: Any = config.pluginmanager.get_plugin("terminalreporter")
    for name, instance in used:
        if terminal is not None and instance.is_running:
            terminal.write_line(f"flux: {name}: {attach_command(instance.uri)}")
