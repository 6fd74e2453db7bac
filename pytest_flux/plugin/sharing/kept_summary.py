"""The section of the terminal summary that lists the instances kept alive for the next run."""

from __future__ import annotations

from typing import Any

import pytest

from pytest_flux.plugin import options
from pytest_flux.plugin.terminal import attach_command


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
    terminalreporter.line("  stop all: pytest --flux-sweep")
