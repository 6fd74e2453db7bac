"""Decide the outcome of each phase of a test. No other module changes an outcome.

Features first contribute facts, and add their evidence only once the outcome is final. So logs, dumps and kept
directories do not depend on what has failed the test.
"""

from __future__ import annotations

import sys
from collections.abc import Generator
from functools import partial

import pytest

from pytest_flux.plugin.session import current, pytest_private, skips, tracebacks
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.verdict.collection import Register, register_of
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.guarded_calls import call_each
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.protocol.escaping import escape

_SKIPPED = "Skipped: "
_CRASH = "flux: internal error"


def make_report(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """The body of our wrapper of ``pytest_runtest_makereport``."""
    hook, register, evidence = item.config.hook, register_of(item), Evidence()
    phase = Phase(item, call.when, current.is_subtest(item.config), _error_of(call))
    crashes = call_each(hook.pytest_flux_phase_ended, phase=phase)
    _replace_error(phase, call)
    report = yield from _await_report(call)
    if not phase.interruption:
        # pytest has only now put the error of a unittest.TestCase there.
        phase.error = _error_of(call)
    phase.outcome, phase.stderr = report.outcome, report.capstderr

    crashes |= call_each(hook.pytest_flux_add_facts, phase=phase)
    errors = register.describe_errors(phase)
    _decide(phase, errors, report, evidence)
    _fail_without_facts(register.first_seen(crashes), report, evidence)
    if report.outcome != phase.outcome:
        _match_error(report, call)
    phase.outcome = report.outcome
    if phase.is_test_call and register.first_report is None:
        register.first_report = report

    register.add_evidence(phase, evidence)
    if not state_of(item.config).is_hidden:
        crashes = call_each(hook.pytest_flux_add_evidence, phase=phase, evidence=evidence)
        _show_missing_evidence(phase, crashes, register, evidence)
    evidence.write_to(report)
    return report


def _error_of(call: pytest.CallInfo[None]) -> BaseException | None:
    return None if call.excinfo is None else call.excinfo.value


def _replace_error(phase: Phase, call: pytest.CallInfo[None]) -> None:
    """Apply the facts that count as exceptions of the test, so that its ``xfail`` marker applies to them."""
    # If this module has not been imported, its error cannot have been raised.
    errors = sys.modules.get("pytest_flux.instance.errors")
    if phase.interruption:
        end = partial(pytest.fail, escape(phase.interruption), pytrace=False)
    elif errors is not None and isinstance(phase.error, errors.BindingsError):
        from pytest_flux.environment.bindings_remedy import install_command

        end = partial(skips.skip, str(phase.error), install_command())
    else:
        return
    call.excinfo = pytest.CallInfo.from_call(end, call.when).excinfo


def _await_report(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Let pytest make the report, without our frames in its traceback."""
    if call.excinfo is None:
        return (yield)
    tracebacks.hide(call.excinfo)
    report = yield
    tracebacks.simplify(report, call.excinfo)
    return report


def _decide(phase: Phase, errors: str, report: pytest.TestReport, evidence: Evidence) -> None:
    """Apply the facts to pytest's outcome. ``errors`` describes the findings that fail the test."""
    if phase.obstacle:
        _skip(phase.item, report, phase.obstacle)
    if errors and not report.failed:
        _fail(report, errors)
    for title, text in phase.failures:
        if report.failed:
            evidence.add_section(Position.FINDINGS, title, text)
        else:
            _fail(report, text)


def _fail_without_facts(crashes: list[str], report: pytest.TestReport, evidence: Evidence) -> None:
    """Make the test an error if a feature has crashed, because the missing facts might have failed it."""
    for text in crashes:
        if report.failed:
            evidence.add_section(Position.FINDINGS, _CRASH, text)
        else:
            _fail(report, text)
            evidence.attach("flux_is_error", True)


def _match_error(report: pytest.TestReport, call: pytest.CallInfo[None]) -> None:
    """Set the exception for an outcome that we have changed, because plugins that retry tests rely on it."""
    if isinstance(report.longrepr, tuple):
        end = partial(pytest.skip, report.longrepr[2].removeprefix(_SKIPPED))
    else:
        end = partial(pytest.fail, report.longreprtext, pytrace=False)
    call.excinfo = pytest.CallInfo.from_call(end, call.when).excinfo


def _show_missing_evidence(phase: Phase, crashes: dict[str, str], register: Register, evidence: Evidence) -> None:
    """Show the crashes in the report of a failure. pytest prints no other reports, so use the summary for those."""
    new = register.first_seen(crashes)
    if phase.failed:
        for text in crashes.values():
            evidence.add_section(Position.FINDINGS, _CRASH, text)
    else:
        for text in new:
            evidence.add_to_summary(_CRASH, f"{phase.item.nodeid}: {text}")


def _skip(item: pytest.Item, report: pytest.TestReport, reason: str) -> None:
    report.outcome, report.longrepr = "skipped", (str(item.path), (item.location[1] or 0) + 1, _SKIPPED + reason)


def _fail(report: pytest.TestReport, text: str) -> None:
    path, line, _ = report.location
    report.outcome, report.longrepr = "failed", pytest_private.failure_text(path, line or 0, escape(text))
    pytest_private.forget_xfail(report)


def fail_late(config: pytest.Config, item: pytest.Item | None, nodeid: str, text: str) -> None:
    """Report an error that was found after its test had finished, as an error of that test's teardown."""
    nodeid, location = (nodeid, (nodeid, None, nodeid)) if item is None else (item.nodeid, item.location)
    report = pytest.TestReport(nodeid, location, {}, "failed", None, "teardown", [], 0.0)
    _fail(report, text)
    with pytest_private.reporting_for(item):
        config.hook.pytest_runtest_logreport(report=report)
