"""The explanation of a pitfall reaches the report of a test that fails, and only of such a test."""

import pytest

from tests.findings.support import avoids, produces


@produces("flux-pitfall")
@avoids("flux-pitfall")
@pytest.mark.slow
def test_only_a_failed_test_shows_the_explanation(pytester, run_pytest):
    pytester.makepyfile("""
        import sys

        import pytest

        @pytest.mark.parametrize("result", ["passes", "fails"])
        def test(flux_instance, result):
            code = f"from pytest_flux.findings.pitfalls import explain; explain('it {result}')"
            flux_instance.run([sys.executable, "-c", code], check=True)
            assert result == "passes"
        """)
    result = run_pytest("--flux-broker=embedded", "--flux-findings=default")
    result.assert_outcomes(passed=1, failed=1)
    assert [line for line in result.outlines if line.startswith("[flux-pitfall] it")] == ["[flux-pitfall] it fails"]
