"""The section of the terminal summary that lists the instances kept alive for the next run."""

from __future__ import annotations

from typing import Any

from pytest_flux.plugin.instances.sharing.registry import Store, kept_directory
from pytest_flux.plugin.session.terminal import attach_command


def list_kept(terminalreporter: Any) -> None:  # noqa: ANN401 - private to pytest before 8
    """List the instances that ``--flux-keep-alive`` has kept, with commands to attach to them and to end them."""
    records = [record for record in Store(kept_directory()).records() if record.process() is not None]
    if not records:
        return
    terminalreporter.section("flux: kept alive for the next run")
    for record in records:
        terminalreporter.line(f"{record.uri}  ({record.shape})")
        terminalreporter.line(f"  attach: {attach_command(record.uri)}")
    terminalreporter.line("  stop all: pytest --flux-sweep")
