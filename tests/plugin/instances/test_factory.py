"""flux_instance_factory in fixtures of every scope, and fixtures with functions for their keywords."""

from __future__ import annotations

import pytest

from tests.plugin.conftest import Run


def test_every_scope(run: Run) -> None:
    result = run(
        """
        import os, pytest

        def alive(flux): return os.path.exists(flux.rundir)

        @pytest.fixture(scope="session")
        def pair(flux_instance_factory): return flux_instance_factory(), flux_instance_factory(size=2)

        @pytest.fixture(scope="module")
        def one(flux_instance_factory, pair): return flux_instance_factory()

        @pytest.fixture
        def own(flux_instance_factory):
            flux = flux_instance_factory()
            yield flux
            assert flux.getattr("size") == "1"

        def test_first(pair, one, own, flux_instance_factory):
            called = flux_instance_factory()
            assert len({flux.uri for flux in (*pair, one, own, called)}) == 5
            assert "(size=2" in repr(flux_instance_factory)
            pair[0].kvs.put("left", "1")
            open("rundirs", "w").write("\\n".join([pair[0].rundir, one.rundir, own.rundir, called.rundir]))

        def test_second(pair, one):
            rundirs = open("rundirs").read().split()
            assert [pair[0].rundir, one.rundir] == rundirs[:2]
            assert not pair[0].kvs.exists("left")

        def test_third(flux_instance):
            assert flux_instance.size == 1
        """
    )
    result.assert_outcomes(passed=3)
    result.stdout.fnmatch_lines(["test_it.py::test_first: flux_instance_factory: KVS key left"])


@pytest.mark.slow
def test_functions_and_autouse(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeconftest(
        """
        import pytest, pytest_flux

        @pytest.fixture(scope="module")
        def queues(): return {"queues": {"debug": {}}}

        flux = pytest_flux.flux_instance(
            size=lambda request: 2, conf=lambda request: request.getfixturevalue("queues"), scope="module"
        )
        every = pytest_flux.flux_instance(autouse=True)
        """
    )
    result = run(
        """
        import pytest

        def test_conf(flux):
            assert flux.rpc("config.get") == {"queues": {"debug": {}}} and flux.size == 2
            open("uri", "w").write(flux.uri)

        @pytest.mark.flux(timeout=8)
        def test_same(flux, request):
            assert flux.uri == open("uri").read()
            assert "every" in request.fixturenames
        """
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_wrong_names_are_found_although_values_are_not_known(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeconftest("import pytest_flux\nflux = pytest_flux.flux_instance(cnof=lambda request: {})\n")
    result = run("def test(flux): pass\n")
    assert "unknown keyword 'cnof': did you mean 'conf'?" in result.stderr.str() + result.stdout.str()


@pytest.mark.slow
def test_instances_of_a_teardown(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture
        def function(flux_instance_factory):
            yield
            assert flux_instance_factory().getattr("size") == "1"

        @pytest.fixture(scope="module")
        def module(flux_instance_factory):
            yield
            assert "running: none" in repr(flux_instance_factory)
            assert flux_instance_factory().getattr("size") == "1"

        def test_first(module, function): pass
        def test_last(): pass
        """
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_fixture_that_is_the_first_to_ask_for_the_factory(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module")
        def cluster(request):
            return request.getfixturevalue("flux_instance_factory")()

        def test_first(cluster): assert cluster.getattr("size") == "1"
        def test_second(cluster): assert cluster.getattr("size") == "1"
        """
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_an_instance_started_inside_environ_outlives_the_other(run: Run) -> None:
    source = """
        import os, pytest_flux

        def test_it(flux_instance_factory):
            with pytest_flux.start(broker="embedded") as outer, outer.environ():
                inner = flux_instance_factory()
            assert os.path.isdir(inner.rundir)
            assert inner.run("flux run echo alive").stdout == "alive\\n"
    """
    run(source).assert_outcomes(passed=1)


@pytest.mark.slow
def test_bad_days_reach_the_instance_that_has_the_jobs(run):
    source = """
        import pytest

        @pytest.fixture(scope="module")
        def site(flux_instance_factory):
            return flux_instance_factory(clock="manual")

        def never_retry(flux):
            flux.submit_mock("1h")
            assert flux.wait_all()[0].status == "COMPLETED"

        @pytest.mark.flux_faults(kinds=[])
        def test_exempt(site): never_retry(site)

        def test_module(site): never_retry(site)
        def test_factory(flux_instance_factory): never_retry(flux_instance_factory(clock="manual"))
        def test_call(flux_instance): never_retry(flux_instance(size=2, clock="manual"))

        def test_stopped_early(flux_instance_factory):
            flux_instance_factory().stop()
            assert flux_instance_factory(2).size == 2
    """
    result = run(source, "--flux-bad-days=5", "--flux-faults=kill")
    result.assert_outcomes(passed=2, failed=3)
    result.stdout.fnmatch_lines(["bad_day(*kill(*"] * 3)


@pytest.mark.slow
def test_calling_the_fixture_starts_another_instance(run):
    source = """
        import pytest, pytest_flux

        def test_call(flux_instance):
            global other
            other = flux_instance(size=2, recovery=False)
            assert (flux_instance.size, other.client.size) == (1, 2)

        def test_stopped():
            assert not other.lifecycle.run.connections
            with pytest.raises(TypeError, match="pytest_flux.start"):
                pytest_flux.FluxInstance()(size=2)
    """
    run(source).assert_outcomes(passed=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "form"),
    [
        ("@pytest_flux.flux_instance(\n  size=2,\n)\ndef test_it(flux): pass", "@pytest.mark.flux("),
        ("@pytest_flux.flux_instance\ndef test_it(flux): pass", "@pytest.mark.flux("),
        ("def test_it():\n  with pytest_flux.flux_instance(size=2) as flux: pass", "with pytest_flux.start("),
    ],
)
def test_wrong_forms_of_a_custom_fixture_get_the_right_one(run, source, form):
    result = run(f"import pytest_flux\n{source}")
    assert result.ret != 0
    result.stdout.fnmatch_lines([f"*flux_instance() is not a *{form}*"])
