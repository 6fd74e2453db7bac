"""Our sections of pytest's terminal summary: the findings, and the entries of ``Evidence.add_to_summary``."""

from __future__ import annotations

from typing import Any

import pytest

from pytest_flux.findings import Finding
from pytest_flux.findings.text import summary_sections
from pytest_flux.plugin.verdict.collection import is_verbose

_REPORTS = pytest.StashKey[list[pytest.TestReport]]()


def findings_of(report: pytest.TestReport) -> list[Finding]:
    """The findings that a report carries, including the hidden errors of a passed test, which the summary omits."""
    names = ("flux_findings", "flux_hidden_errors")
    return [Finding(**fields) for name in names for fields in getattr(report, name, ())]


def pytest_flux_logreport(config: pytest.Config, report: pytest.TestReport) -> None:
    """Keep a report for the end of the run."""
    config.stash.setdefault(_REPORTS, []).append(report)


@pytest.hookimpl(tryfirst=True)
def pytest_report_teststatus(report: pytest.TestReport | pytest.CollectReport) -> tuple[str, str, str] | None:
    """Count the crash of a feature as an error. During the call of a test, pytest would count a failure."""
    return ("error", "E", "ERROR") if report.outcome == "failed" and hasattr(report, "flux_is_error") else None


def attached(config: pytest.Config, name: str) -> list[tuple[str, Any]]:
    """Each value that ``Evidence.attach`` has added under this name in any process, with the id of its test."""
    return [
        (report.nodeid, value) for report in config.stash.get(_REPORTS, []) for value in getattr(report, name, ())
    ]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Print the sections that have entries."""
    findings = [Finding(**fields) for _, fields in attached(config, "flux_findings")]
    has_reports = config.option.tbstyle not in ("no", "line") and config.option.showcapture == "all"
    sections: dict[str, list[str]] = {}
    verbose = is_verbose(config)
    to_try = {option for _, option in attached(config, "flux_options_to_try")}
    for title, lines in summary_sections(findings, is_verbose=verbose, has_reports=has_reports, to_try=to_try):
        sections.setdefault(f"flux: {title}", []).extend(lines)
    for _, (title, text) in attached(config, "flux_summary"):
        sections.setdefault(title, []).append(text)
    for title, lines in sections.items():
        terminalreporter.section(title)
        terminalreporter.line("\n".join(lines))
