"""The jobs of a newer instance are examined for the stand-ins of the one that the test has left."""

import pytest

pytestmark = pytest.mark.slow

SOURCE = """
def test_bypass(flux_instance):
    flux_instance.program("true")
    with flux_instance(clock="auto") as other:
        other.submit(["/bin/true"]).check()

def test_call(flux_instance):
    flux_instance.program("true")
    flux_instance(size=2).submit(["true"]).check()

def test_real_program_before_the_stand_in(flux_instance):
    flux_instance(size=2).submit(["/bin/true"]).check()
    flux_instance.program("true")
"""


def test_only_a_bypass_fails(run):
    result = run(SOURCE, "--flux-broker=embedded", "--flux-findings=error:stand-in-bypassed")
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*_ test_bypass _*", "*true was never called, although job * names it*"])
