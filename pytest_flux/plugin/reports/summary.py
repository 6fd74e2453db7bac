"""Our sections of pytest's terminal summary.

Most of them list findings. The others name the files that a run leaves. The entries travel as attributes of a test's
report, so pytest-xdist passes them from its workers to the controller.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from pytest_flux.findings import Finding
from pytest_flux.findings.text import summary_sections
from pytest_flux.plugin.reports.engines import Tally

SECTIONS = {
    "dumps": ("flux: dumps", "{nodeid}:\n  {text}"),
    "kept": ("flux: kept", "{nodeid}: {text}"),
}
"""The title of each section and the format of its entries."""


def add(report: pytest.TestReport, section: str, texts: Iterable[object]) -> None:
    """Add entries for the test of ``report`` to one of the SECTIONS, or to ``findings``."""
    vars(report).setdefault(f"flux_{section}", []).extend(texts)
    vars(report)["has_flux_entries"] = True


def findings_of(report: pytest.TestReport) -> list[Finding]:
    """The findings that a report carries."""
    return [Finding(**fields) for fields in getattr(report, "flux_findings", ())]


def collect(config: pytest.Config, report: pytest.TestReport) -> None:
    """Keep the entries of a report for the end of the run."""
    for name, make in (("flux-tally", Tally), ("flux-summary", Summary)):
        plugin = config.pluginmanager.get_plugin(name)
        if plugin is None:
            plugin = make()
            config.pluginmanager.register(plugin, name)
        plugin.collect(report)


class Summary:
    """A plugin that prints the entries of all reports."""

    def __init__(self) -> None:
        self._entries: dict[str, list[tuple[str, str]]] = {section: [] for section in SECTIONS}
        self._findings: list[Finding] = []

    def collect(self, report: pytest.TestReport) -> None:
        """Collect the entries of a report."""
        for section, entries in self._entries.items():
            entries += [(report.nodeid, text) for text in getattr(report, f"flux_{section}", ())]
        self._findings += findings_of(report)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:  # noqa: ANN401 - private to pytest before 8
        """Print the sections that have entries."""
        sections = dict(summary_sections(self._findings, is_verbose=terminalreporter.verbosity > 0))
        for section, (title, form) in SECTIONS.items():
            sections[title] = [form.format(nodeid=nodeid, text=text) for nodeid, text in self._entries[section]]
        for title, lines in sections.items():
            if lines:
                terminalreporter.section(title)
                terminalreporter.line("\n".join(lines))
