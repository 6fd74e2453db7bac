"""A call of the fixture whose result is dropped is reported."""

import re

from tests.findings.support import avoids, produces


@produces("unused-instance")
@avoids("unused-instance")
def test_only_unused_results_are_reported(run):
    source = """
        import pytest

        def test_skipped(flux_instance):
            other = flux_instance(size=1)
            pytest.skip()

        def test_dropped(flux_instance):
            flux_instance(size=2)

        def test_failing(flux_instance):
            flux_instance(size=2)
            assert flux_instance.size == 2

        def test_read(flux_instance):
            assert flux_instance(size=1).size == 1

        def test_entered(flux_instance):
            with flux_instance(size=1).environ():
                pass
        """
    # A test that enters the instance may use it without the object.
    result = run(source, "--flux-scope=session", "--flux-report=report.html", "--flux-environ=no")
    result.assert_outcomes(passed=3, failed=1, skipped=1)
    result.stdout.fnmatch_lines(["E *assert 1 == 2*", "*(size=2*whose object was never used*", "*flux: broker*"])
    assert re.findall(r"::test_(\w+): .*calling flux_instance.*never used", result.stdout.str()) == [
        "dropped",
        "failing",
    ]


def test_only_a_discarded_result_fails_and_only_if_another_instance_is_used(run):
    source = """
        import subprocess, pytest

        @pytest.fixture
        def large(flux_instance):
            return flux_instance(size=2)

        @pytest.fixture
        def not_large(flux_instance):
            flux_instance(size=2)
            return flux_instance

        def test_wrong_request(flux_instance):
            flux_instance(size=2)
            flux_instance.kvs.put("a", "1")

        def test_wrong_program(flux_instance):
            with flux_instance.environ():
                flux_instance(size=2)
                subprocess.run(["flux", "run", "true"], check=True)

        def test_wrong_fixture(not_large):
            not_large.submit(["true"]).check()

        def test_settings_are_valid(flux_instance):
            flux_instance.submit(["true"]).check()
            for size in (1, 2):
                flux_instance(size=size)

        def test_tool_reads_the_new_instance(flux_instance):
            flux_instance(size=2)
            assert int(subprocess.check_output(["flux", "getattr", "size"])) == flux_instance.size + 1

        def test_needed_for_some_parameters(flux_instance, large):
            flux_instance.submit(["true"]).check()
        """
    result = run(source)
    result.assert_outcomes(passed=3, failed=3)
    failed = re.findall(r"FAILED \S+::test_(\w+)", result.stdout.str())
    assert failed == ["wrong_request", "wrong_program", "wrong_fixture"]
