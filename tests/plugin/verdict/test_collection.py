"""A finding that is an error fails one phase of its test."""

import pytest

from pytest_flux.findings import Finding
from pytest_flux.plugin.verdict.collection import Register
from pytest_flux.plugin.verdict.phase import Phase

ERROR = Finding("job-limit", "too many tasks")
OTHER_ERROR = Finding("job-limit", "too many shells")


@pytest.fixture
def describe(request):
    """Return the failure that some findings cause in the next phase of a test."""
    register = Register(request.node)

    def describe(*findings, outcome="passed"):
        phase = Phase(request.node, "call", is_subtest=False, error=None, outcome=outcome, findings=list(findings))
        return register.describe_errors(phase)

    return describe


def test_an_error_is_raised_once(describe):
    assert describe(ERROR).startswith("flux: too many tasks")
    assert describe(ERROR) == ""
    later = describe(ERROR, OTHER_ERROR)
    assert later.startswith("flux: too many shells")
    assert ERROR.fact not in later


def test_an_error_of_a_failed_phase_does_not_fail_the_teardown_too(describe):
    assert describe(ERROR, outcome="failed") == ""
    assert describe(ERROR) == ""


def test_a_cause_is_no_error(describe):
    assert describe(Finding("job-failed", "job 1 failed")) == ""
