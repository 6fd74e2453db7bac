"""What reports say about stand-ins, and about limits that end jobs."""

from __future__ import annotations

from tests.findings.support import produces


@produces("job-limit")
def test_reports(run):
    result = run(
        """
        import pytest

        pytestmark = pytest.mark.flux(conf={"fake-resources": {"nnodes": 32, "cores-per-node": 96}})

        def interrupt(call):
            raise KeyboardInterrupt

        def test_limit(flux_instance):
            assert flux_instance.submit(["false"], num_tasks=2000).wait() == 1

        def test_interrupted(flux_instance):
            flux_instance.program("solver", interrupt)
            flux_instance.submit(["solver"]).wait()

        def test_bypassed(flux_instance):
            flux_instance.program("true", status=1)
            flux_instance.program("solver")
            assert not flux_instance.submit("solver && /bin/true").wait()

        def test_later(flux_instance):
            assert flux_instance.submit(["true"]).wait()
        """
    )
    result.assert_outcomes(passed=2, failed=2, errors=1)
    result.stdout.fnmatch_lines(
        [
            "*the function raised KeyboardInterrupt()",
            "flux: a limit of pytest-flux, not of Flux, ended job *at most 1024 real tasks*",
            "*- flux: observed -*",
            "[[]stand-in-unused] true was never called",
        ]
    )
