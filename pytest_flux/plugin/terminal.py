"""Print commands for another terminal: to attach to an instance, and to end one that was kept alive."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from typing import TYPE_CHECKING, Any

from pytest_flux.plugin import options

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


def list_kept(terminalreporter: Any, config: pytest.Config) -> None:  # noqa: ANN401 - private to pytest before 8
    """List the instances that ``--flux-keep-alive`` has kept, with commands to attach to them and to end them."""
    if not options.value_of(config, "keep_alive"):
        return
    from pytest_flux.plugin.sharing.registry import Store, kept_directory

    records = [record for record in Store(kept_directory()).records() if record.process() is not None]
    if not records:
        return
    terminalreporter.section("flux: kept alive for the next run")
    for record in records:
        terminalreporter.line(f"{record.uri}  ({record.shape})")
        terminalreporter.line(f"  attach: {attach_command(record.uri)}")
    terminalreporter.line("  end all: pytest --flux-sweep")


def show_in_debugger(config: pytest.Config, used: Iterable[tuple[str, FluxInstance]]) -> None:
    """When a test stops in a debugger, show how to attach to its instances. ``used`` has them by fixture name."""
    terminal: Any = config.pluginmanager.get_plugin("terminalreporter")
    for name, instance in used:
        if terminal is not None and instance.is_running:
            terminal.write_line(f"flux: {name}: {attach_command(instance.uri)}")
