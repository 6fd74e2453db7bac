"""Tests as a user of release 1.2.0 wrote them. They pass on that release, and must keep passing unedited."""

import pytest

HIDES_AN_ERROR = """
import pytest

def test_fallback(flux_instance):
    flux_instance.run("flux getattr nothing 2>/dev/null || flux getattr size", check=True)

@pytest.mark.flux(findings="default:command-failed")
def test_expected_error(flux_instance):
    assert flux_instance.run("flux kvs get nothing").returncode == 1
"""


def test_passed_tests_show_their_hidden_errors(pytester):
    pytester.makepyfile(HIDES_AN_ERROR)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "-rP")
    result.assert_outcomes(passed=2)
    assert "[command-failed] `flux getattr nothing`" in result.stdout.str()


def test_a_filter_fails_on_a_hidden_error(pytester):
    pytester.makepyfile(HIDES_AN_ERROR)
    filters = "--flux-findings=error:command-failed,error:request-failed"
    result = pytester.runpytest_subprocess("--flux-broker=embedded", filters)
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["FAILED *::test_fallback*"])


@pytest.mark.flux(broker="embedded", findings=["error:command-failed", "error:request-failed"])
def test_a_failed_job_is_no_failed_command(flux_instance):
    assert flux_instance.run("flux run false").returncode == 1
