"""In a test, a planned fault happens or is named, and a broken condition is a failure."""

from __future__ import annotations

import pytest

from tests.findings.support import avoids, produces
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
    result.assert_outcomes(passed=2, failed=2, errors=1)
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
        import functools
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

        def breaks_within_a_minute(test):
            @functools.wraps(test)
            def wrapper(flux_instance):
                with pytest.raises(Broken), flux_instance.clock.follow():
                    test(flux_instance)
                    time.sleep(60)
            return wrapper

        @pytest.mark.flux(clock="manual")
        @breaks_within_a_minute
        def test_caught_by_the_decorator(flux_instance):
            start = flux_instance.clock.now()
            flux_instance.faults.always(lambda flux: (flux.clock.now() - start).total_seconds() < 5)
            flux_instance.submit_mock("10s")
        """
    )
    result.assert_outcomes(passed=2)


@produces("fixture-faults-ended")
@avoids("fixture-faults-ended")
def test_the_end_of_a_wide_fixtures_faults_is_reported(run: Run) -> None:
    result = run(
        """
        import pytest
        import pytest_flux
        from pytest_flux.faults import disconnect, outage

        flux = pytest_flux.flux_instance(scope="module", clock="manual")

        @pytest.fixture(scope="module")
        def checked(flux):
            flux.faults.always(lambda flux: True)

        @pytest.fixture(scope="module")
        def unreachable(flux):
            flux.faults.add(outage(lasts=None))

        @pytest.fixture(scope="module")
        def over(flux):
            flux.faults.add(disconnect())

        @pytest.fixture(scope="module")
        def unrelated(flux):
            pass

        def test_first(checked, unreachable, over, unrelated): pass
        def test_checked(checked): pass
        def test_unreachable(unreachable): pass
        def test_others(over, unrelated): pass
        """,
        "--flux-findings=error:fixture-faults-ended",
    )
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.fnmatch_lines(
        [
            "*_ test_checked _*",
            "*the faults and conditions of *fixture 'checked' have ended*",
            "*_ test_unreachable _*",
        ]
    )


def test_the_end_of_a_wide_fixtures_faults_is_no_error_for_other_filters(run: Run) -> None:
    result = run(
        """
        import pytest
        import pytest_flux

        flux = pytest_flux.flux_instance(scope="module", clock="manual")

        @pytest.fixture(scope="module")
        def checked(flux):
            flux.faults.always(lambda flux: True)

        def test_first(checked): pass
        def test_second(checked): pass
        """,
        "--flux-findings=error:fixture-state-lost",
    )
    result.assert_outcomes(passed=2)
    result.stdout.fnmatch_lines(["*::test_second: the faults and conditions of *"])


def test_each_step_counts_the_times_of_its_marker_from_its_own_start(run: Run) -> None:
    result = run(
        """
        from datetime import timedelta
        import pytest
        import pytest_flux
        from pytest_flux.faults import drain

        flux = pytest_flux.flux_instance(scope="module", clock="manual", restore=False)

        @pytest.mark.flux_faults(drain(rank=0, at="1h", lasts="1m"))
        @pytest.mark.parametrize("step", [1, 2])
        def test_step(flux, step):
            start = flux.clock.now()
            flux.clock.advance("2h")
            assert flux.faults.history[-2][0] - start == timedelta(hours=1)
        """
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_conditions_are_checked_before_a_kill(run):
    result = run(
        """
        import threading, pytest, pytest_flux

        @pytest.fixture(params=["fixture", "start"])
        def flux(request, flux_instance_factory, tmp_path):
            start = flux_instance_factory if request.param == "fixture" else pytest_flux.start
            with start(broker="embedded", statedir=tmp_path) as flux:
                yield flux

        def crash(flux, is_broken):
            thread, state = threading.current_thread(), {"is_broken": is_broken}
            state["is_armed"] = False
            # Only a call in the test's thread sees the violation, which is gone after the restart.
            flux.faults.always(lambda _: not (threading.current_thread() is thread and all(state.values())))
            state["is_armed"] = True
            flux.kill()
            assert not flux.is_running
            state["is_armed"] = False
            flux.start()
            flux.submit(["true"]).check()

        def test_correct(flux):
            crash(flux, False)

        def test_wrong(flux):
            crash(flux, True)
        """,
        "-rf",
    )
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.fnmatch_lines(["FAILED *::test_wrong*"] * 2)
    result.stdout.no_fnmatch_line("*not-examined*")
