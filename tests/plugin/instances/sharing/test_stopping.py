"""Stopping an instance is ordinary. ``../lifetimes/`` combines the usual ways; these are the rarer ones."""

import glob
import tempfile

import pytest

import pytest_flux


def test_what_a_fixture_stops_stays_stopped_for_its_tests_only(run):
    source = """
        import pytest

        setups = []

        @pytest.fixture(scope="module")
        def stopped(flux_instance):
            setups.append(flux_instance.uri)
            flux_instance.stop()
            return flux_instance

        @pytest.mark.parametrize("again", [0, 1])
        def test_stopped(stopped, again):
            assert (stopped.is_running, len(setups)) == (False, 1)

        def test_running(flux_instance):
            assert flux_instance.uri not in setups
            flux_instance.stop()

        def test_new(flux_instance):
            assert flux_instance.getattr("size") == "1"
    """
    run(source, "--flux-scope=session", "--flux-strict").assert_outcomes(passed=4)


@pytest.mark.slow
def test_a_broker_that_a_fixture_has_killed_is_no_leak(run):
    source = """
        import pytest

        uris = set()

        @pytest.fixture(scope="module")
        def degraded(flux_instance_factory):
            flux = flux_instance_factory(2, exit_mode="leader")
            flux.kill(rank=1)
            flux.wait_status("degraded")
            return flux

        @pytest.mark.parametrize("again", [0, 1])
        def test_it(degraded, again):
            uris.add(degraded.uri)
            assert len(uris) == 1
    """
    run(source, "--flux-strict").assert_outcomes(passed=2)


@pytest.mark.slow
def test_a_crash_after_a_restart_is_a_leak_like_any_other(run):
    source = """
        import os, signal, pytest_flux

        flux = pytest_flux.flux_instance(scope="module", size=2, exit_mode="leader")

        def test_crash(flux):
            flux.stop()
            flux.start()
            os.kill(flux.brokers[1].pid, signal.SIGKILL)
            flux.brokers[1].wait()

        def test_next(flux):
            assert flux.brokers[1].is_running
    """
    result = run(source)
    result.assert_outcomes(passed=2)
    result.stdout.fnmatch_lines(["*test_crash*broker 1 exited with code 137*"])


@pytest.mark.slow
def test_the_statedir_keeps_the_work_of_its_fixture_but_not_of_tests(run, pytester):
    source = """
        import pytest

        @pytest.fixture(scope="module")
        def flux(flux_instance_factory):
            flux = flux_instance_factory(statedir="state")
            flux.kvs.put("of_fixture", "1")
            return flux

        def test_it(flux): flux.kvs.put("of_test", "1")
    """
    run(source).assert_outcomes(passed=1)
    with pytest_flux.start(broker="embedded", recovery=pytester.path / "state") as flux:
        assert [key for key in flux.kvs.ls() if key.startswith("of_")] == ["of_fixture"]


@pytest.mark.slow
def test_the_report_shows_the_log_of_a_restarted_instance(run):
    source = """
        def test_long_log(flux_instance):
            for _ in range(3):
                flux_instance.run(["flux", "logger", "x" * 900], check=True)

        def test_restart(flux_instance):
            flux_instance.stop()
            flux_instance.start()
            flux_instance.run(["flux", "logger", "after the restart".upper()], check=True)
            assert False
    """
    result = run(source, "--flux-scope=module")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*flux: log of rank 0*", "*AFTER THE RESTART"])


@pytest.mark.slow
def test_only_a_failure_keeps_the_directories_of_stopped_instances(run, pytester):
    source = """
        import pytest

        @pytest.mark.parametrize("name", ["passes", "fails"])
        def test_it(flux_instance, name):
            with open(name, "w") as file:
                for _ in range(2):
                    with flux_instance:
                        print(flux_instance.directory, file=file)
            assert name == "passes"
    """
    with tempfile.TemporaryDirectory() as parent:
        run(source, "--flux-keep=failed", f"--flux-rundir={parent}").assert_outcomes(passed=1, failed=1)
        assert set(glob.glob(f"{parent}/*")) == set((pytester.path / "fails").read_text().split())


@pytest.mark.slow
def test_stopping_an_attached_instance_only_disconnects(run):
    source = """
        def test_stop(flux_instance):
            flux_instance.kvs.put("key", "1")
            flux_instance.stop()

        def test_next(flux_instance):
            assert flux_instance.is_running
            assert flux_instance.kvs.get_text("key") == "1"
    """
    with pytest_flux.start(broker="embedded") as flux:
        run(source, f"--flux-uri={flux.uri}", "--flux-scope=module").assert_outcomes(passed=2)


@pytest.mark.slow
def test_an_error_of_restoring_affects_no_other_test(run):
    source = """
        import pytest, pytest_flux

        first = pytest_flux.flux_instance(scope="module")
        second = pytest_flux.flux_instance(scope="module")

        def test_culprit(first, second):
            first.lifecycle.forget_faults = lambda repair=False: repair and 1 / 0
            second.kvs.put("left", "1")

        @pytest.fixture(scope="module")
        def number():
            return 1

        def test_without_flux(number): pass

        def test_second(second):
            assert "left" not in second.kvs.ls()
    """
    result = run(source, "--flux-strict")
    result.assert_outcomes(passed=3, errors=1)
    result.stdout.fnmatch_lines(["*test_culprit: first: the instance could not be restored: ZeroDivisionError*"])


@pytest.mark.slow
def test_an_error_of_stopping_affects_no_other_test(run, pytester):
    pytester.makeconftest("""
        def pytest_flux_instance_stopped(instance):
            assert instance.size != 1, "the hook has failed"
    """)
    source = """
        import pytest

        def test_culprit(flux_instance): flux_instance.kill(rank=0)

        @pytest.mark.flux(size=2)
        def test_other(flux_instance): pass
    """
    result = run(source, "--flux-scope=module")
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["_* teardown *test_culprit*", "*the hook has failed*"])
