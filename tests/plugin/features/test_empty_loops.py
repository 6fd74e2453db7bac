"""A loop over an empty result of ``wait_all()`` checks nothing."""

from __future__ import annotations

import pytest

from tests.findings.support import avoids, produces

pytestmark = pytest.mark.slow

HEAD = """
    import subprocess
    import pytest

    def tool(command="false"):
        subprocess.run(f"flux run {command}", shell=True)

    def check_all(flux):
        for job in flux.wait_all():
            job.check()
"""


@produces("jobs-not-awaited")
@pytest.mark.parametrize("scope", ["function", "session"])
def test_job_that_fails_after_the_loop(run, scope):
    source = """
    def test_late(flux_instance):
        check_all(flux_instance)
        tool()

    def test_still_empty(flux_instance):
        assert all(job.wait() for job in flux_instance.wait_all())
        assert flux_instance.jobs == flux_instance.wait_all() == []
        tool()

    def test_stopped(flux_instance):
        with flux_instance(size=1) as other:
            check_all(other)
            tool()

    @pytest.fixture
    def late_tool(flux_instance):
        yield
        tool()

    def test_in_teardown(flux_instance, late_tool):
        check_all(flux_instance)
    """
    result = run(HEAD + source, f"--flux-scope={scope}")
    result.assert_outcomes(failed=3, passed=1, errors=1)
    result.stdout.fnmatch_lines(["*looped over an empty result of wait_all()*(false)*", "*wait_job(1)*"])


@avoids("jobs-not-awaited")
def test_correct_tests(run):
    source = """
    def test_compared(flux_instance):
        assert flux_instance.wait_all() == []
        assert flux_instance.wait_all().summary() == ""
        assert not flux_instance.wait_all().copy()
        for job in flux_instance.jobs:
            job.check()
        tool()

    def test_read_later(flux_instance):
        check_all(flux_instance)
        tool()
        assert flux_instance.wait_job(1).status == "FAILED"

    def test_succeeded(flux_instance):
        check_all(flux_instance)
        tool("true")

    def test_canceled_at_the_teardown(flux_instance):
        check_all(flux_instance)
        subprocess.run("flux submit --wait-event=start sleep 600", shell=True, check=True)
    """
    run(HEAD + source).assert_outcomes(passed=4)
