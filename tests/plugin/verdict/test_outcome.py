"""How the facts about a phase change pytest's outcome."""

import pytest

from pytest_flux.plugin.verdict.evidence import Evidence
from pytest_flux.plugin.verdict.outcome import _decide
from pytest_flux.plugin.verdict.phase import Phase

FAILURES = [("flux: shutdown", "a broker died"), ("flux: leak", "a key was left")]


@pytest.fixture
def decide(request):
    """Return the report of a call for which pytest has found ``outcome``."""

    def decide(outcome, errors="", **facts):
        item, evidence = request.node, Evidence()
        text = "assert False" if outcome == "failed" else None
        report = pytest.TestReport(item.nodeid, item.location, {}, outcome, text, "call")
        _decide(Phase(item, "call", is_subtest=False, error=None, **facts), errors, report, evidence)
        evidence.write_to(report)
        return report

    return decide


def test_without_facts_nothing_changes(decide):
    assert [decide(outcome).outcome for outcome in ("passed", "failed")] == ["passed", "failed"]


def test_the_first_reason_fails_the_test_and_the_others_become_sections(decide):
    report = decide("passed", failures=FAILURES)
    assert (report.outcome, report.longreprtext, report.sections) == ("failed", "a broker died", FAILURES[1:])
    report = decide("passed", "a finding", failures=FAILURES)
    assert (report.outcome, report.longreprtext, report.sections) == ("failed", "a finding", FAILURES)


def test_a_failed_test_keeps_its_own_error(decide):
    report = decide("failed", "a finding", failures=FAILURES)
    assert (report.outcome, report.longreprtext, report.sections) == ("failed", "assert False", FAILURES)


def test_an_obstacle_skips_the_test_but_hides_no_error(decide):
    assert decide("failed", obstacle="no bindings").longrepr[2] == "Skipped: no bindings"
    assert decide("passed", "a finding", obstacle="no bindings").failed
