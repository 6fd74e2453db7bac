"""Plugins that retry a test treat the failures that we add like any other."""

import re

import pytest

from tests.plugin.verdict.disputed_jobs import CONFTEST

SOURCE = """
    import collections, pytest

    attempts = collections.Counter()

    @pytest.fixture
    def attempt(request):
        attempts[request.node.name] += 1
        return attempts[request.node.name]

    def leave_unused(flux):
        flux.program("solver")

    def omit_output(flux):
        assert not flux.submit(["echo"], output="out").output().stderr

    def get_disputed(flux):
        flux.submit(["true", "disputed"]).wait()

    each_mistake = pytest.mark.parametrize("mistake", [leave_unused, omit_output, get_disputed])

    @each_mistake
    def test_wrong_always(flux_instance, mistake):
        mistake(flux_instance)

    @each_mistake
    def test_wrong_last(flux_instance, attempt, mistake):
        assert attempt > 1
        mistake(flux_instance)

    def test_wrong_and_skipped(flux_instance):
        omit_output(flux_instance)
        pytest.skip()

    def test_wrong_assertion(flux_instance, attempt):
        flux_instance.submit(["false"], name=f"attempt{attempt}").wait()
        assert attempt == 0

    @each_mistake
    def test_clean_retry(flux_instance, attempt, mistake):
        if attempt == 1:
            mistake(flux_instance)
    """

PLUGINS = {
    "flaky": ["-p", "flaky.flaky_pytest_plugin", "--force-flaky", "--max-runs=2"],
    "pytest_retry": ["-p", "pytest_retry.retry_plugin", "--retries=1"],
    "pytest_rerunfailures": ["-p", "pytest_rerunfailures", "--reruns=1"],
}


@pytest.mark.slow
@pytest.mark.parametrize("plugin", PLUGINS)
def test_the_last_attempt_decides(run, pytester, plugin):
    pytest.importorskip(plugin)
    pytester.makeconftest(CONFTEST)
    filters = "--flux-findings=error:stand-in-unused,error:output-omitted"
    result = run(SOURCE, filters, "--flux-verify", *PLUGINS[plugin])
    result.assert_outcomes(passed=3, failed=8)
    assert set(re.findall(r"^FAILED \S+::test_([a-z]+)", result.stdout.str(), re.MULTILINE)) == {"wrong"}
    result.stdout.fnmatch_lines(["*_ test_wrong_last?leave_unused? _*", "flux: solver was never called*"])
    result.stdout.fnmatch_lines(["*_ test_wrong_assertion _*", "E * assert 2 == 0", "?job-failed? *attempt2*"])
