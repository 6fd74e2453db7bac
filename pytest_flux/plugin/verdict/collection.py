"""Attach the findings of the current test to its reports, which pytest-xdist passes to its controller."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

import pytest

from pytest_flux.findings import Finding, log, text
from pytest_flux.findings.codes import CAUSE, CODES, ERROR, GUEST_OPTION, MISTAKE, OF_CALLS, PEDANTIC_OPTION
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict import filters
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase


@dataclass
class Register:
    """The findings of one run of a test."""

    item: pytest.Item
    shown: list[Finding] = field(default_factory=list)
    suspected: list[Finding] = field(default_factory=list)
    """The findings that have explained a stall. A filter can make them errors, even if the test has recovered."""
    hidden_errors: list[Finding] = field(default_factory=list)
    """The failed commands and requests of a test that has passed, for the HTML page."""
    raised: set[tuple[str, str]] = field(default_factory=set)
    crashed: set[str] = field(default_factory=set)
    has_raised: bool = False
    """Whether the test has failed with an exception, which an ``xfail`` marker may expect."""
    first_report: pytest.TestReport | None = None
    """The report of the test's call. ``retries.py`` updates it if the test is called again before its teardown."""

    def first_seen(self, crashes: dict[str, str]) -> list[str]:
        """The texts of the features' exceptions, except for those that an earlier phase has reported."""
        new = [text for origin, text in crashes.items() if origin not in self.crashed]
        self.crashed.update(crashes)
        return new

    def reported(self) -> list[Finding]:
        """The findings that any process has reported during the test."""
        log.read_all()
        return list(state_of(self.item.config).findings.copy().values())

    def show(self, findings: Iterable[Finding]) -> list[Finding]:
        """Filter and order findings, and keep them for the terminal summary and the HTML page."""
        found = self._arrange(findings)
        self.shown += found
        return found

    def _arrange(self, findings: Iterable[Finding]) -> list[Finding]:
        kind_of = filters.judge(self.item.config, self.item)
        return text.arrange(each for each in findings if kind_of(each) != filters.IGNORE)

    def show_for_stall(self, findings: Iterable[Finding]) -> list[Finding]:
        """Like :meth:`show`, while the test is still running."""
        found = self.show(findings)
        is_explained = any(not (each.is_guess or text.is_notice(each)) for each in found)
        # Failed calls are judged after the test function, so that a slow test gets the verdict of a fast one.
        suspects = [each for each in found if each.code not in OF_CALLS]
        self.suspected += [each for each in suspects if not (is_explained and each.is_guess)]
        return found

    def describe_errors(self, phase: Phase) -> str:
        """The text of the failure, if there are new findings that are errors."""
        phase.findings += self.reported()
        if phase.error is not None and not isinstance(phase.error, pytest.skip.Exception) and not phase.is_subtest:
            self.has_raised = True
        if not (found := [*phase.findings, *self.suspected]):
            return ""
        # A mistake only keeps a test from passing. One that ends early misses its faults, for example.
        fatal = (ERROR,) if self.has_raised or phase.error is not None else (ERROR, MISTAKE)
        kind_of = filters.judge(self.item.config, self.item)
        errors = {(each.code, each.fact): each for each in found if kind_of(each) in fatal}
        new = [each for key, each in errors.items() if key not in self.raised]
        self.raised.update(errors)
        if phase.failed or not new:
            return ""
        phase.listed = self.show(new)
        return _describe_errors(phase.listed, self.item)

    def add_evidence(self, phase: Phase, evidence: Evidence) -> None:
        """Add the findings to the report of a failure, and to the teardown report, which every test has."""
        found = [each for each in phase.findings if phase.failed or CODES[each.code].kind != CAUSE]
        if phase.failed:
            found += phase.hidden_errors
        elif phase.hidden_errors:
            self._show_for_passed_test(phase.hidden_errors, evidence)
        shown = self.show(found) if found else []
        if phase.failed:
            new = [each for each in shown if not any(_repeats(each, listed) for listed in phase.listed)]
            to_try = options_to_try(self.item.config, new)
            for title, lines in text.report_sections(new, is_verbose=is_verbose(self.item.config), to_try=to_try):
                evidence.add_section(Position.FINDINGS, f"flux: {title}", "\n".join(lines))
        if phase.when == "teardown":
            unique = {(each.code, each.fact): each._replace(test=self.item.nodeid) for each in self.shown}
            if unique:
                evidence.attach("flux_findings", *(each._asdict() for each in unique.values()))
                evidence.attach("flux_options_to_try", *options_to_try(self.item.config, self.shown))
            if hidden := [each for each in self.hidden_errors if (each.code, each.fact) not in unique]:
                evidence.attach("flux_hidden_errors", *(each._asdict() for each in hidden))
            state_of(self.item.config).findings.clear()
            state_of(self.item.config).pedantic_facts.clear()
            del self.item.stash[_REGISTER]

    def _show_for_passed_test(self, hidden_errors: list[Finding], evidence: Evidence) -> None:
        self.hidden_errors = self._arrange(hidden_errors)
        if shows_passed_tests(self.item.config):
            for title, lines in text.report_sections(self.hidden_errors, is_verbose=is_verbose(self.item.config)):
                evidence.add_section(Position.FINDINGS, f"flux: {title}", "\n".join(lines))


_REGISTER = pytest.StashKey[Register]()
_OFTEN_PROVOKED = OF_CALLS | {"rejected-submission"}
"""The errors that a correct test causes in order to check how its code handles them."""


def register_of(item: pytest.Item) -> Register:
    """The register of the test that is running."""
    return item.stash.setdefault(_REGISTER, Register(item))


def receive(config: pytest.Config, finding: Finding) -> None:
    """Keep a finding for the reports of the current test. Print an urgent one immediately."""
    state = state_of(config)
    # Fixtures remove their directories before the instance stops, and a job may start just then.
    if finding.code == "ran-in-tmp" and state.is_teardown:
        return
    state.findings.setdefault((finding.code, finding.fact), finding)
    if finding.is_urgent and filters.judge(config, state.item)(finding) != filters.IGNORE:
        state.print_now(f"pytest-flux: {text.line(finding)}")


def options_to_try(config: pytest.Config, findings: Iterable[Finding]) -> list[str]:
    """The options that findings of the current test suggest, except for those that are in effect."""
    suggested = {CODES[each.code].option for each in findings if each.fact not in state_of(config).pedantic_facts}
    return sorted(option for option in suggested if option and not _is_given(config, option))


def _is_given(config: pytest.Config, option: str) -> bool:
    """Whether the run has an option, which a marker may have overridden and which ``start()`` ignores."""
    if option == PEDANTIC_OPTION:
        return bool(options.early_value(config, "pedantic"))
    return option == GUEST_OPTION and options.early_value(config, "role") == "guest"


def is_verbose(config: pytest.Config) -> bool:
    """Whether reports should be complete instead of short."""
    return bool(config.getoption("verbose", 0) > 0)


def shows_passed_tests(config: pytest.Config) -> bool:
    """Whether pytest prints the reports of passed tests, as with ``-rP``."""
    return not {"P", "A"}.isdisjoint(config.getoption("reportchars", ""))


def _repeats(finding: Finding, listed: Finding) -> bool:
    # The search appends a job's last error line, which the text of a JobFailed has further down.
    return finding.fact.startswith(listed.fact) and finding.remedy in ("", listed.remedy)


def _describe_errors(errors: list[Finding], item: pytest.Item) -> str:
    """Start with the fact, because pytest's list of failures shows only the first line."""
    first, *others = errors
    verdict = f"[{first.code}] is an error"
    if source := filters.source_of(first, item):
        verdict += f" because of {source}"
    lines = [f"flux: {first}", verdict, *text.lines(others, is_verbose=is_verbose(item.config))]
    exemptions = {f"default:{each.code}" for each in errors if each.code in _OFTEN_PROVOKED}
    exemptions |= {f"ignore:{each.code}" for each in errors if CODES[each.code].kind == MISTAKE}
    if exemptions:
        value = ",".join(sorted(exemptions))
        lines.append(f'if the test causes this on purpose, add @pytest.mark.flux(findings="{value}")')
    return "\n".join(lines)
