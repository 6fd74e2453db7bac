"""Faults spare the user's jobs in an attached instance, and leave it as they have found it."""

import pytest

import pytest_flux
from pytest_flux.faults import refuse, stop_queue
from pytest_flux.instance.attached import attached_instance
from tests.findings.support import avoids, produces

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("options", [["--flux-scope=function"], ["--flux-scope=session", "-n1"]], ids=" ".join)
def test_names_and_numbers_select_only_our_jobs(run, pytester, engine, options):
    pytester.makeconftest("""
        import subprocess
        import pytest

        def submit(name):
            return subprocess.check_output(["flux", "submit", f"--job-name={name}", "sleep", "600"]).decode().strip()

        def pytest_configure(config):
            if not hasattr(config, "workerinput"):
                submit("early")

        @pytest.fixture(scope="class")
        def server():
            return submit("server")
    """)
    source = """
        import pytest
        from pytest_flux.faults import kill

        @pytest.mark.flux_faults(kill(job="solver"), kill(job="early"))
        def test_name(flux_instance):
            assert flux_instance.submit(["sleep", "600"], name="solver").wait().returncode == 137

        class TestFixture:
            def test_before(self, server, flux_instance):
                flux_instance.submit(["true"]).check()

            @pytest.mark.flux_faults(kill(job=2))
            def test_number(self, server, flux_instance):
                assert flux_instance.job(server).wait().returncode == 137

        @pytest.mark.flux_faults(kill(job=2))
        def test_number(flux_instance):
            assert flux_instance.submit(["sleep", "600"]).wait().returncode == 137
    """
    with pytest_flux.start(broker=engine, cores=4) as flux, flux.environ():
        mine = flux.submit(["sleep", "600"], name="solver")
        mine.wait("RUN")
        # The conftest submits jobs without requesting an instance.
        result = run(source, "--flux-attach", "-oflux_isolate=false", "--flux-findings=error:missed-fault", *options)
        assert mine.state == "RUN"
    result.assert_outcomes(passed=4)


@avoids("fault-not-undone")
@pytest.mark.parametrize("scope", ["function", "session"])
def test_faults_end_with_their_test(run, engine, scope):
    source = """
        import pytest
        from pytest_flux.faults import drain, refuse, stop_queue

        @pytest.mark.parametrize("ending", ["start", "stop", "kill", "interrupt"])
        def test_it(flux_instance, ending):
            flux_instance.submit(["true"]).check()
            flux_instance.faults.add(drain(rank="0-1"), stop_queue(), refuse())
            if ending == "interrupt":
                raise KeyboardInterrupt
            getattr(flux_instance, ending)()
    """
    with pytest_flux.start(broker=engine, size=2) as flux:
        flux.drain(1, "bad memory")
        result = run(source, f"--flux-uri={flux.uri}", f"--flux-scope={scope}")
        assert {ranks: each["reason"] for ranks, each in flux.resources["drain"].items()} == {"1": "bad memory"}
        flux.submit(["true"]).check()
    result.assert_outcomes(passed=3)
    result.stdout.no_fnmatch_line("*fault-not-undone*")


def test_the_faults_of_a_wide_fixture_last_as_long_as_the_fixture(run):
    source = """
        import pytest
        from pytest_flux.faults import drain, refuse

        @pytest.fixture(scope="class", params=[0, 1])
        def drained(flux_instance, request):
            flux_instance.faults.add(drain(rank=request.param))
            return str(request.param)

        class TestDrained:
            @pytest.mark.parametrize("turn", range(2))
            def test_it(self, flux_instance, drained, request, turn):
                assert list(flux_instance.resources["drain"]) == [drained]
                flux_instance.submit(["true"]).check()
                flux_instance.faults.add(refuse())
                request.getfixturevalue("tmp_path")

        def test_later(flux_instance):
            flux_instance.submit(["true"], nodes=2).check()
    """
    with pytest_flux.start(broker="embedded", size=2) as flux:
        result = run(source, f"--flux-uri={flux.uri}", "--flux-scope=session")
    result.assert_outcomes(passed=5)
    result.stdout.no_fnmatch_line("*fixture-faults-ended*")


def test_fixtures_and_tests_keep_their_faults_apart(run, pytester):
    pytester.makeconftest("""
        from pytest_flux.faults import drain

        def pytest_flux_instance_started(instance, nodeid):
            if "test_hook" in nodeid:
                instance.faults.add(drain(rank=0))
                raise RuntimeError
    """)
    source = """
        import pytest, pytest_flux
        from pytest_flux.faults import drain, kill, refuse
        wide = pytest_flux.flux_instance(scope="module")

        @pytest.fixture(scope="class")
        def watched(wide):
            wide.faults.always(bool)

        @pytest.fixture(scope="class")
        def closed(wide):
            wide.faults.add(drain(rank=1), refuse())

        @pytest.mark.parametrize("turn", range(2))
        class TestNumbers:
            @pytest.mark.flux_faults(kill(job=1))
            def test_it(self, wide, watched, turn):
                assert wide.submit(["sleep", "600"]).wait().returncode == 137

        class TestOverlap:
            def test_first(self, closed, flux_instance):
                flux_instance.faults.add(drain(rank=1), refuse())

            def test_second(self, closed, wide):
                assert list(wide.resources["drain"]) == ["1"] and wide.run("flux submit true").returncode
                wide.stop()

        def test_later(flux_instance):
            flux_instance.submit(["true"], nodes=2).check()

        def test_hook(flux_instance):
            pass
    """
    with pytest_flux.start(broker="embedded", size=2) as flux:
        run(source, f"--flux-uri={flux.uri}").assert_outcomes(passed=5, errors=1)
        assert flux.resources["drain"] == {}


def test_fixtures_that_add_the_same_condition_each_keep_theirs(run):
    source = """
        import pytest

        def is_undrained(flux):
            return not flux.resources["drain"]

        @pytest.fixture(scope="class")
        def short(flux_instance):
            flux_instance.faults.always(is_undrained)

        @pytest.fixture(scope="module")
        def long(flux_instance):
            flux_instance.faults.always(is_undrained)

        class TestBoth:
            def test_first(self, short): pass
            def test_second(self, short, long): pass

        def test_wrong(flux_instance, long):
            flux_instance.drain(0)
    """
    with pytest_flux.start(broker="embedded") as flux:
        result = run(source, f"--flux-uri={flux.uri}", "--flux-scope=session")
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*_ test_wrong _*", "E *is_undrained is false*"])


@produces("fault-not-undone")
def test_a_fault_that_cannot_end_is_reported_and_the_others_end(run):
    source = """
        from pytest_flux.faults import outage, refuse

        class stubborn(refuse):
            def end(self, flux, others):
                flux.rpc("absent.service")

        def test_it(flux_instance):
            flux_instance.faults.add(stubborn(), outage())
            flux_instance.stop()
    """
    with pytest_flux.start(broker="embedded") as flux:
        result = run(source, f"--flux-uri={flux.uri}")
        flux.run("flux jobs", check=True)
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["*::test_it: stubborn() may still be in effect*"])


@pytest.mark.parametrize("kind", [refuse, stop_queue])
def test_a_fault_opens_the_queue_that_it_has_closed_after_another_process(engine, kind):
    with pytest_flux.start(broker=engine) as flux, attached_instance(flux.uri, flux.settings) as attached:
        flux.faults.add(kind())
        attached.faults.add(kind())
        flux.faults.end()
        attached.faults.add(kind())
        assert "a bad day" in flux.run("flux queue status").stdout
        attached.faults.end()
        assert "a bad day" not in flux.run("flux queue status").stdout


def test_a_refused_expire_leaves_no_other_fault(run, engine):
    source = """
        from pytest_flux.faults import drain, expire, stop_queue

        def test_never_due(flux_instance): flux_instance.faults.add(expire(at="1h"), optional=True)
        def test_due(flux_instance): flux_instance.faults.add(drain(rank=0), stop_queue(), expire())
    """
    with pytest_flux.start(broker=engine) as flux:
        result = run(source, f"--flux-uri={flux.uri}")
        assert "a bad day" not in flux.run("flux queue status; flux resource drain").stdout
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*its brokers cannot be controlled"])
