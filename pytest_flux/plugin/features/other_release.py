"""Show the lines of ``instance/other_releases.py`` at the end of the run, each of them once."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pytest_flux.plugin.reports import summary

if TYPE_CHECKING:
    from pytest_flux.plugin.verdict.evidence import Evidence
    from pytest_flux.plugin.verdict.phase import Phase

_LINES = pytest.StashKey[set[str]]()
"""The lines since the last report."""


def pytest_flux_other_release(config: pytest.Config, line: str) -> None:
    """Keep a line for the next report, which carries it to the controller of pytest-xdist."""
    config.stash.setdefault(_LINES, set()).add(line)


def pytest_flux_add_evidence(phase: Phase, evidence: Evidence) -> None:
    """Attach the new lines."""
    lines = phase.item.config.stash.get(_LINES, set())
    while lines:
        evidence.attach("flux_other_release", lines.pop())


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Print the lines."""
    for line in sorted({line for _, line in summary.attached(config, "flux_other_release")}):
        terminalreporter.line(f"flux: {line}", yellow=True)
