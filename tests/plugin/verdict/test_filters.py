"""A filter that is accepted has an effect."""

import pytest

from pytest_flux.findings.codes import CAUSE, CODES, OF_FAILURES
from pytest_flux.instance.setting_table.kinds import Filters

LEAKS = """
    import pytest

    def test_sleeping(flux_instance):
        flux_instance.submit(["sleep", "100"]).wait("RUN")

    def test_mock(flux_instance):
        flux_instance.submit_mock("1h").wait("RUN")

    def test_held(flux_instance):
        flux_instance.submit(["true"], urgency=0)

    def test_stopped_queue(flux_instance):
        flux_instance.stop_queue()
        flux_instance.submit(["true"])

    def test_finished(flux_instance):
        flux_instance.submit(["true"]).wait()
    """


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "failing"),
    [("job-running", ["sleeping", "mock"]), ("job-pending", ["held", "stopped_queue"]), ("job-held", ["held"])],
)
def test_a_general_code_covers_the_precise_reasons(run, code, failing):
    result = run(LEAKS, f"--flux-findings=error:{code}", "-rf")
    result.assert_outcomes(failed=len(failing), passed=5 - len(failing))
    for name in failing:
        result.stdout.fnmatch_lines([f"FAILED *::test_{name}*"])


@pytest.mark.parametrize("code", sorted(OF_FAILURES))
def test_a_cause_that_no_passing_test_can_have_is_no_error(code):
    assert CODES[code].kind == CAUSE
    assert Filters().parse(f"ignore:{code}") == (f"ignore:{code}",)
    with pytest.raises(ValueError, match=f"only explains a test that has failed or is stuck; remove error:{code}"):
        Filters().parse(f"error:{code}")
