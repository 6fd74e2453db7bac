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


@pytest.mark.slow
def test_a_path_of_a_standard_stream_is_explained(pytester, run_pytest):
    pytester.makepyfile("""
        def test_job(flux_instance):
            assert flux_instance.submit(["sh", "-c", "echo >/dev/stderr"]).wait() == "COMPLETED"

        def test_command(flux_instance):
            flux_instance.run("flux exec cat /dev/stdin", check=True)
        """)
    for name in ("job", "command"):
        result = run_pytest("--flux-broker=embedded", "--flux-findings=default", "-k", f"test_{name}")
        result.assert_outcomes(failed=1)
        result.stdout.fnmatch_lines(["*flux-pitfall* the standard streams of a task are sockets*"])
