"""Findings cross processes as data."""

from pytest_flux.findings import Finding, log
from tests.findings.support import recorded


def test_a_step_of_a_batch_job_reaches_the_summary_under_xdist(pytester, run_pytest):
    pytester.makepyfile(
        step="from pytest_flux.findings import Finding, log; log.record(Finding('stale-worker', 'fact', 'remedy'))",
        test_it="""
        import sys

        def test_reports(flux_instance):
            flux_instance.run(["flux", "alloc", "-n1", "flux", "run", sys.executable, "step.py"], check=True)

        def test_silent(flux_instance):
            pass
        """,
    )
    result = run_pytest("--flux-broker=embedded", "--flux-scope=module", "-n1")
    result.assert_outcomes(passed=2)
    assert [line for line in result.outlines if "fact" in line] == ["test_it.py::test_reports: fact; remedy"]


def test_each_complete_line_is_read_once(tmp_path):
    uri, finding = f"local://{tmp_path}/local-0", Finding("missed-fault", "two\nlines", job=7, when=1.0)
    path, reader = log.path_of({}, uri), log.FindingLog()
    assert not log.append(path, finding)
    with recorded() as found:
        reader.open(uri, exclusive=True)
        assert log.append(path, finding)
        with open(path, "a") as file:
            file.write('["cut\n["incomplete')
        reader.read()
        reader.close()
    assert found == [finding]
    assert list(tmp_path.iterdir()) == []
