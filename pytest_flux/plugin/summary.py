"""Our sections of pytest's terminal summary.

To add a section, add a line to SECTIONS, and call :func:`add` while the report of a test is being made. The entries
travel as an attribute of the report, so pytest-xdist passes them from its workers to the controller.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

SECTIONS = {
    "leaks": ("flux: left behind by tests, and put right", "{nodeid}: {text}"),
    "dumps": ("flux: dumps", "{nodeid}:\n  {text}"),
    "kept": ("flux: kept", "{nodeid}: {text}"),
}
"""The title of each section and the format of its entries."""


def add(report: pytest.TestReport, section: str, texts: Iterable[str]) -> None:
    """Add entries for the test of ``report`` to one of the SECTIONS."""
    vars(report).setdefault(f"flux_{section}", []).extend(texts)


class Summary:
    """A plugin that collects the entries from all reports and prints them."""

    def __init__(self) -> None:
        self._entries: dict[str, list[str]] = {section: [] for section in SECTIONS}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the entries of a report."""
        for section, (_, form) in SECTIONS.items():
            texts = getattr(report, f"flux_{section}", ())
            self._entries[section] += [form.format(nodeid=report.nodeid, text=text) for text in texts]

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:  # noqa: ANN401 - private to pytest before 8
        """Print the sections that have entries."""
        for section, (title, _) in SECTIONS.items():
            if self._entries[section]:
                terminalreporter.section(title)
                for entry in self._entries[section]:
                    terminalreporter.line(entry)
