"""Without FLUX_URI, Flux uses the system instance. Isolation by variables must keep them in place."""

import re

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.needs("bubblewrap")]
BY_VARIABLES = "--flux-isolate-by=variables"


@pytest.fixture
def place():
    return "login"


def test_a_removal_of_the_dead_address_lasts_as_long_as_its_author(cluster, pytester):
    source = """
        import contextlib, os, pytest, pytest_flux
        from probes import probe

        guest = pytest_flux.flux_instance(role="guest", scope="class")

        def test_removes(tmp_path_factory): del os.environ["FLUX_URI"]
        def test_after_test(): probe("test")

        @pytest.fixture(scope="class")
        def careless():
            yield
            probe("teardown")
            os.environ.pop("FLUX_URI", None)

        class TestCareless:
            def test_removes(self, careless): del os.environ["FLUX_URI"]

        @pytest.fixture(scope="class", params=[1, 2])
        def outside():
            del os.environ["FLUX_URI"]
            yield
            assert "FLUX_URI" not in os.environ

        class TestOnPurpose:
            def test_first(self, outside): assert "FLUX_URI" not in os.environ
            def test_second(self, outside, record_testsuite_property): assert "FLUX_URI" not in os.environ

        def test_after_fixture(): probe("fixture")

        @pytest.fixture(scope="class")
        def stack(guest):
            with contextlib.ExitStack() as stack:
                yield stack

        class TestGuest:
            def test_enters(self, guest, stack): stack.enter_context(guest.environ())
            def test_inside(self, stack): assert "FLUX_URI" not in os.environ

        def test_after_guest(): probe("guest")
    """
    pytester.makepyfile(test_it=source)
    cluster.add_jobs("test", "teardown", "fixture", "guest")
    options = ("--flux-broker=embedded", BY_VARIABLES, "-pno:randomly")
    result = cluster.python("-m", "pytest", *options, PYTEST_FLUX_BESIDE_SYSTEM_INSTANCE="1")
    assert cluster.reached() == set()
    result.assert_outcomes(passed=11)


def test_a_removal_on_import_lasts_for_the_run(cluster):
    source = """
        import os

        del os.environ["FLUX_URI"]

        def test_first(): pass
        def test_second(): assert "FLUX_URI" not in os.environ
    """
    cluster.pytest(source, BY_VARIABLES).assert_outcomes(passed=2)


def test_our_flux_spares_the_system_instance_if_it_gets_only_path(cluster, pytester):
    source = """
        import os, pytest
        from probes import probe

        guest = pytest.param("guest", marks=pytest.mark.flux(role="guest"))

        @pytest.mark.parametrize("name", ["before", guest, "after"])
        def test_it(flux_instance, name):
            with flux_instance.environ():
                probe(name, {each: os.environ[each] for each in ("PATH", f"JOB_{name}")})
    """
    pytester.makepyfile(test_it=source)
    cluster.add_jobs("before", "guest", "after")
    options = ("--flux-broker=embedded", BY_VARIABLES, "-pno:randomly")
    cluster.python("-m", "pytest", *options, PYTEST_FLUX_BESIDE_SYSTEM_INSTANCE="1").assert_outcomes(passed=3)
    assert cluster.reached() == set()


@pytest.mark.parametrize("isolate", [False, True], ids=["not isolated", "no system instance"])
def test_other_runs_add_no_dead_address_to_jobs(cluster, pytester, isolate):
    source = """
        def test_it(flux_instance):
            done = flux_instance.run("env -u FLUX_URI flux submit --dry-run true", check=True)
            assert "hidden-by" not in done.stdout
    """
    pytester.makepyfile(test_it=source)
    prefix = "bwrap --dev-bind / / --tmpfs /run/flux".split() if isolate else ()
    options = ("--flux-broker=embedded", f"-oflux_isolate={isolate}")
    cluster.python("-m", "pytest", *options, prefix=prefix).assert_outcomes(passed=1)


def test_the_advice_for_workers_keeps_tests_away_from_the_cluster(cluster):
    source = """
        def test_it(flux_instance):
            probe("test")
            flux_instance.run("flux cancel --all", check=True)
    """
    cluster.add_jobs("test")
    options = ("--flux-broker=embedded", "--flux-workers", "-n1")
    error = cluster.pytest(source, *options).stderr.str()
    [uri] = re.findall(r"set FLUX_URI=(\S+)", error)
    cluster.python("-m", "pytest", *options, FLUX_URI=uri).assert_outcomes(passed=1)
    assert cluster.reached() == set()


def test_a_removal_by_a_hook_outlasts_the_change_of_a_parameter(cluster, pytester):
    pytester.makeconftest("""
        import os

        def pytest_runtest_setup(): del os.environ["FLUX_URI"]
    """)
    source = """
        import os, pytest

        @pytest.fixture(scope="module", params=[1, 2])
        def backend():
            yield
            assert "FLUX_URI" in os.environ

        def test_it(backend): assert "FLUX_URI" not in os.environ
    """
    cluster.pytest(source, BY_VARIABLES).assert_outcomes(passed=2)
