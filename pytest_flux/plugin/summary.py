"""Our sections of pytest's terminal summary.

To add a section, add a line to SECTIONS, and call :func:`add` while the report of a test is being made; code outside
the plugin calls ``findings/__init__.py:report``. The entries travel as an attribute of the
report, so pytest-xdist passes them from its workers to the controller.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from pytest_flux.findings import Finding
from pytest_flux.findings.codes import CODES, NOTICE
from pytest_flux.plugin.engines import Tally

SECTIONS = {
    "lenient": ("flux: may not pass on a real Flux (try --flux-pedantic)", "{nodeid}: {text}"),
    "owner": ("flux: needs owner rights, which users of this site lack (try --flux-role=guest)", "{nodeid}: {text}"),
    "bypassed": ("flux: stand-ins that may have been bypassed", "{nodeid}: {text}"),
    "leaks": ("flux: state leaked by tests (restored)", "{nodeid}: {text}"),
    "missed_faults": ("flux: planned faults that never happened", "{nodeid}: {text}"),
    "missed_waits": ("flux: the clock jumped over work or a real timer", "{nodeid}: {text}"),
    "output_files": ("flux: output() left out output that went to a file", "{nodeid}: {text}"),
    **{code.title: (f"flux: {code.title}", "{nodeid}: {text}") for code in CODES.values()},
    "dumps": ("flux: dumps", "{nodeid}:\n  {text}"),
    "kept": ("flux: kept", "{nodeid}: {text}"),
}
"""The title of each section and the format of its entries."""

_MOST_REPEATS = 5
"""Without ``-v``, a leniency is listed for this many tests. One environment variable may affect thousands."""


def add(report: pytest.TestReport, section: str, texts: Iterable[object]) -> None:
    """Add entries for the test of ``report`` to one of the SECTIONS."""
    vars(report).setdefault(f"flux_{section}", []).extend(texts)
    vars(report)["has_flux_entries"] = True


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

    def collect(self, report: pytest.TestReport) -> None:
        """Collect the entries of a report."""
        for section, entries in self._entries.items():
            entries += [(report.nodeid, text) for text in getattr(report, f"flux_{section}", ())]
        for finding in (Finding(**fields) for fields in getattr(report, "flux_findings", ())):
            if CODES[finding.code].kind == NOTICE:
                self._entries[CODES[finding.code].title].append((finding.test, str(finding)))

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:  # noqa: ANN401 - private to pytest before 8
        """Print the sections that have entries."""
        for section, (title, form) in SECTIONS.items():
            entries = self._entries[section]
            if section not in ("dumps", "kept"):
                entries = _grouped(entries, None if terminalreporter.verbosity > 0 else _MOST_REPEATS)
            if entries:
                terminalreporter.section(title)
                for nodeid, text in entries:
                    terminalreporter.line(form.format(nodeid=nodeid, text=text))


def _grouped(entries: list[tuple[str, str]], most: int | None) -> list[tuple[str, str]]:
    """Drop duplicates, group the entries by text, and keep at most ``most`` tests for each."""
    tests: dict[str, list[str]] = {}
    for nodeid, text in dict.fromkeys(entries):
        tests.setdefault(text, []).append(nodeid)
    grouped = []
    for text, nodeids in tests.items():
        if text.startswith("cluster: ") and len(nodeids) > 1:
            grouped.append((f"{len(nodeids)} tests", text))
            continue
        grouped += [(nodeid, text) for nodeid in nodeids[:most]]
        if most is not None and len(nodeids) > most:
            grouped.append((f"{len(nodeids) - most} more (-v lists them)", text))
    return grouped
