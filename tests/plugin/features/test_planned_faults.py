"""In a test, a planned fault happens or is named, and a broken condition is a failure."""

from __future__ import annotations

from tests.plugin.conftest import Run


def test_missed_faults_and_broken_conditions_are_reported(run: Run) -> None:
    result = run(
        """
        import time
        import pytest
        from pytest_flux.faults import Broken, bad_day, kill

        pytestmark = pytest.mark.flux(clock="manual")

        @pytest.mark.flux_faults(kill(job=1), kill(job=2))
        def test_marker(flux_instance):
            assert not flux_instance.submit_mock("1h").wait()

        def test_day():
            with bad_day(kill(job="typo"), size=1).instance():
                pass

        def test_condition(flux_instance):
            flux_instance.faults.always(lambda flux: not flux.client.jobs.list())
            flux_instance.submit_mock("1h")

        def test_caught_condition(flux_instance):
            flux_instance.faults.always(lambda flux: not flux.client.jobs.list())
            flux_instance.submit_mock("1h")
            with pytest.raises(Broken), flux_instance.clock.follow():
                flux_instance.faults.check()
                time.sleep(60)
        """
    )
    result.assert_outcomes(passed=3, failed=1)
    result.stdout.fnmatch_lines(
        [
            "*_ test_condition _*",
            "E *Broken: <lambda> is false at *",
            "*= flux: planned faults that never happened =*",
            "*::test_marker: kill(job=2, signal=9) never happened: there was no job 2 to hit",
            '*::test_day: kill(job="typo", signal=9) never happened: *',
        ]
    )
    result.stdout.no_fnmatch_line("*kill(job=1*never*")


def test_a_decorated_test_may_catch_a_broken_condition(run: Run) -> None:
    result = run(
        """
        import time
        from unittest import mock
        import pytest
        from pytest_flux.faults import Broken

        @pytest.mark.flux(clock="manual")
        @mock.patch("os.getlogin", lambda: "alice")
        def test_caught(flux_instance):
            flux_instance.faults.always(lambda flux: not flux.client.jobs.list())
            with pytest.raises(Broken), flux_instance.clock.follow():
                flux_instance.submit_mock("1h")
                time.sleep(60)
        """
    )
    result.assert_outcomes(passed=1)
