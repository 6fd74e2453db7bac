"""Attach the findings of the current test to its reports, which pytest-xdist passes to its controller."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

import pytest

from pytest_flux.findings import Finding, log, text
from pytest_flux.findings.codes import CAUSE, CODES, ERROR
from pytest_flux.plugin.reports import summary
from pytest_flux.plugin.session.essentials import state_of
from pytest_flux.plugin.verdict import filters


@dataclass
class Register:
    """The findings of one run of a test."""

    item: pytest.Item
    examine: Callable[[pytest.TestReport], list[Finding]] | None = None
    """Returns the findings for the next report, if the test has instances."""
    listed: Sequence[Finding] = ()
    """The findings that the error of the next report already lists."""
    shown: list[Finding] = field(default_factory=list)
    raised: set[tuple[str, str]] = field(default_factory=set)

    def reported(self) -> list[Finding]:
        """The findings that any process has reported during the test."""
        log.read_all()
        return list(state_of(self.item.config).findings.copy().values())

    def show(self, findings: Iterable[Finding]) -> list[Finding]:
        """Filter and order findings, and keep them for the terminal summary and the HTML page."""
        kinds = filters.kinds_of(self.item.config)
        found = text.arrange(each for each in findings if kinds[each.code] != filters.IGNORE)
        self.shown += found
        return found

    def complete(self, report: pytest.TestReport) -> None:
        """Add the findings to a report, and fail it if one of them is an error."""
        examine, self.examine = self.examine, None
        found = self.reported() if examine is None else examine(report)
        if found or self.shown:
            self._judge(report, found)
        # The teardown report is the only one that every test has.
        if report.when == "teardown":
            unique = {(each.code, each.fact): each._replace(test=self.item.nodeid) for each in self.shown}
            if unique:
                summary.add(report, "findings", [each._asdict() for each in unique.values()])
            state_of(self.item.config).findings.clear()
            del self.item.stash[_REGISTER]

    def _judge(self, report: pytest.TestReport, found: list[Finding]) -> None:
        kinds = filters.kinds_of(self.item.config)
        errors = {(each.code, each.fact): each for each in (*found, *self.shown) if kinds[each.code] == ERROR}
        new = [each for key, each in errors.items() if key not in self.raised]
        self.raised.update(errors)
        if report.failed:
            listed = set(map(str, self.listed))
            report.sections[:0] = text.report_sections([each for each in self.show(found) if str(each) not in listed])
            return
        # These are certain to be the cause of the failure.
        new = [each if text.is_notice(each) else each._replace(is_guess=False) for each in new]
        self.show([*new, *(each for each in found if CODES[each.code].kind != CAUSE)])
        if new:
            report.outcome, report.longrepr = "failed", _describe_errors(new)
            vars(report).pop("wasxfail", None)


_REGISTER = pytest.StashKey[Register]()


def register_of(item: pytest.Item) -> Register:
    """The register of the test that is running."""
    return item.stash.setdefault(_REGISTER, Register(item))


def complete(item: pytest.Item, report: pytest.TestReport) -> None:
    """See :meth:`Register.complete`."""
    register_of(item).complete(report)


def announce(config: pytest.Config, finding: Finding) -> None:
    """Print an urgent finding immediately, unless a filter ignores it."""
    if filters.kinds_of(config)[finding.code] != filters.IGNORE:
        state_of(config).print_now(f"pytest-flux: {text.line(finding)}")


def _describe_errors(errors: list[Finding]) -> str:
    """Start with the fact, because pytest's list of failures shows only the first line."""
    first, *others = errors
    why = "" if CODES[first.code].kind == ERROR else " because of --flux-findings or flux_findings"
    return "\n".join([f"flux: {first}", f"[{first.code}] is an error{why}", *text.lines(others)])
