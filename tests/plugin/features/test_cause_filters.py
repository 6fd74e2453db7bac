"""Filters give a cause the same meaning in a passing test as it has in a report."""

from __future__ import annotations

from tests.plugin.conftest import Run


def test_no_jobs_concerns_all_instances_together(run: Run) -> None:
    result = run(
        """
        def test_second(flux_instance):
            flux_instance(size=2).submit_mock("1h")

        def test_restarted(flux_instance):
            flux_instance.submit_mock("1h")
            flux_instance.stop()
            flux_instance.start()

        def test_none(flux_instance):
            flux_instance(size=2).stop()
        """,
        "--flux-findings=error:no-jobs",
    )
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*_ test_none _*"])


def test_a_retry_can_be_an_error(run: Run) -> None:
    result = run(
        """
        def test_retry(flux_instance, tmp_path):
            command = ["test", "-e", str(tmp_path / "ready")]
            flux_instance.submit(command).wait()
            (tmp_path / "ready").touch()
            flux_instance.submit(command).wait()

        def test_failure(flux_instance):
            flux_instance.submit(["false"]).wait()
        """,
        "--flux-findings=error:retried",
    )
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*_ test_retry _*", "*the same command was submitted again*"])
