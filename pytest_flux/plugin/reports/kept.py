"""Name what outlives the run: the directories of ``--flux-keep``, and the instances of ``--flux-keep-alive``."""

from __future__ import annotations

import pytest

from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry, kept_directory
from pytest_flux.plugin.session.terminal import attach_command
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase

_LISTED = pytest.StashKey[set[str]]()


def pytest_flux_add_evidence(phase: Phase, evidence: Evidence) -> None:
    """Name the kept directories in the report of a failed test, or else once in the summary."""
    config = phase.item.config
    listed = config.stash.setdefault(_LISTED, set())
    for pooled in used_instances.held_for_report(phase):
        directory = pooled.instance.directory or pooled.instance.kept_at
        if not (directory and pooled.instance.keep):
            continue
        if phase.failed:
            evidence.add_section(Position.FILES, f"flux: kept ({pooled.name})", directory)
        elif phase.when == "call" and options.value_of(config, "keep") == "all" and directory not in listed:
            listed.add(directory)
            evidence.add_to_summary("flux: kept", f"{phase.item.nodeid}: {pooled.name}: {directory}")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """List the instances that were kept alive, with commands to attach to them and to stop them."""
    if not options.value_of(config, "keep_alive"):
        return
    records = [record for record in InstanceRegistry(kept_directory()).records() if record.process() is not None]
    if not records:
        return
    terminalreporter.section("flux: kept alive for the next run")
    for record in records:
        terminalreporter.line(f"{record.uri}  ({record.shape})")
        terminalreporter.line(f"  attach: {attach_command(record.uri)}")
    terminalreporter.line("  stop all: pytest --flux-sweep")
