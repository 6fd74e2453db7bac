"""Attach the findings of the current test to its reports, which pytest-xdist passes to its controller."""

from __future__ import annotations

import pytest

from pytest_flux.findings import Finding, log
from pytest_flux.findings.codes import CODES, ERROR
from pytest_flux.plugin import summary
from pytest_flux.plugin.essentials import state_of

_RAISED = pytest.StashKey[list[Finding]]()
"""The findings that have already failed a phase of the test."""


def so_far(item: pytest.Item) -> list[Finding]:
    """The findings that have been reported for the current test."""
    log.read_all()
    return [each._replace(test=item.nodeid) for each in state_of(item.config).findings.copy().values()]


def complete(item: pytest.Item, report: pytest.TestReport) -> None:
    """Add the findings to a report, and fail it if one of them is an error."""
    found, raised = so_far(item), item.stash.setdefault(_RAISED, [])
    errors = [each for each in found if CODES[each.code].kind == ERROR and each not in raised]
    raised += errors
    if report.failed:
        titles = dict.fromkeys(CODES[each.code].title for each in found)
        report.sections[:0] = [
            (f"flux: {title}", "\n".join(str(each) for each in found if CODES[each.code].title == title))
            for title in titles
        ]
    elif errors:
        report.outcome, report.longrepr = "failed", "\n".join(f"flux: {each}" for each in errors)
        vars(report).pop("wasxfail", None)
    # The teardown report is the only one that every test has.
    if report.when == "teardown" and found:
        summary.add(report, "findings", [each._asdict() for each in found])
        state_of(item.config).findings.clear()
        raised.clear()
