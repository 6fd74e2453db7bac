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
    result = run(source, "--flux-scope=session", "--flux-report=report.html")
    result.assert_outcomes(passed=3, failed=1, skipped=1)
    result.stdout.fnmatch_lines(["E *assert 1 == 2*", "*(size=2*which was never used*", "*flux: broker*"])
    assert re.findall(r"::test_(\w+): .*calling flux_instance.*never used", result.stdout.str()) == [
        "dropped",
        "failing",
    ]
