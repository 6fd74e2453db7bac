"""What features add to a report after its outcome has been decided."""

from __future__ import annotations

from enum import IntEnum, auto
from typing import Any

import pytest

from pytest_flux.protocol.escaping import escape, escape_within


class Position(IntEnum):
    """The order of the sections in a report."""

    CIRCUMSTANCES = auto()
    FINDINGS = auto()
    JOBS = auto()
    CAPTURED_OUTPUT = auto()
    LOGS = auto()
    FILES = auto()


class Evidence:
    """The sections and data for one report."""

    def __init__(self) -> None:
        self._sections: list[tuple[Position, str, str]] = []
        self._data: dict[str, list[Any]] = {}

    def add_section(self, position: Position, title: str, text: str) -> None:
        """Add a section. pytest shows those of a failed test."""
        self._sections.append((position, escape(title), escape(text)))

    def add_to_summary(self, title: str, text: str) -> None:
        """Add an entry for this test to a section of the terminal summary, which appears for any outcome."""
        self.attach("flux_summary", (title, text))

    def attach(self, name: str, *values: object) -> None:
        """Extend the list ``report.<name>``. Use plain data, because reports travel between processes."""
        self._data.setdefault(name, []).extend(map(escape_within, values))

    def write_to(self, report: pytest.TestReport) -> None:
        """Add everything to a report."""
        sections = [*self._sections, *((Position.CAPTURED_OUTPUT, *each) for each in report.sections)]
        report.sections = [(title, text) for _, title, text in sorted(sections, key=lambda each: each[0])]
        for name, values in self._data.items():
            vars(report).update({name: [*getattr(report, name, ()), *values]}, has_flux_entries=True)

    def titles_at(self, *positions: Position) -> list[str]:
        """The titles of the sections that have been added at these positions."""
        return [title for position, title, _ in self._sections if position in positions]
