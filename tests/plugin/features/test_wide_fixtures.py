"""Widening the scope of a fixture changes nothing without a notice."""

import json
import textwrap

import pytest

from tests.findings.support import avoids, produces

slow = pytest.mark.slow
LOST, OMITTED, IGNORED = "fixture-state-lost", "fixture-jobs-omitted", "marker-ignored"
CONFTEST = """
    import json

    def pytest_runtest_logreport(report):
        with open("findings", "a") as file:
            for finding in getattr(report, "flux_findings", ()):
                print(json.dumps(finding), file=file)
"""
HEADER = """
import os, subprocess, unittest, pytest, pytest_flux

flux = pytest_flux.flux_instance(scope="session")

def sh(command):
    return subprocess.check_output(command, shell=True, text=True).strip()
"""


@pytest.fixture
def notices(run, pytester, engine):
    """Run a module, and check its outcomes. Return the facts of the three notices by test and code."""

    def run_module(source, *arguments, **outcomes):
        pytester.makeconftest(CONFTEST)
        run(HEADER + textwrap.dedent(source), f"--flux-broker={engine}", *arguments).assert_outcomes(**outcomes)
        found = {}
        for each in map(json.loads, (pytester.path / "findings").read_text().splitlines()):
            if each["code"] in (LOST, OMITTED, IGNORED):
                key = each["test"].rpartition("::")[2], each["code"]
                found[key] = found.get(key, "") + each["fact"]
        return found

    return run_module


# -- empty lists of jobs


@produces("fixture-jobs-omitted")
@avoids("fixture-jobs-omitted")
def test_an_empty_list_is_reported_once_for_each_fixture(notices):
    source = """
        @pytest.fixture(scope="module")
        def good(flux): flux.submit(["true"]).wait()

        @pytest.fixture(scope="module")
        def failed(flux, request):
            flux.submit(["false"]).wait()
            request.getfixturevalue("tmp_path_factory")

        @pytest.fixture(scope="module")
        def own(flux_instance_factory):
            flux = flux_instance_factory()
            flux.submit(["true"], urgency=0)
            return flux

        def test_good(flux, good): assert not flux.wait_all()
        def test_no_list(flux, failed): flux.cancel_all()
        def test_report(flux, failed): assert False
        def test_own_job(flux, failed): assert [flux.submit(["true"])] == flux.wait_all()

        @pytest.mark.flux(findings="ignore:fixture-jobs-omitted")
        def test_ignored(flux, failed): assert not flux.jobs

        def test_first(flux, failed): assert not flux.wait_all()
        def test_second(flux, failed): assert not flux.wait_all()

        @pytest.mark.flux(findings="error:fixture-jobs-omitted")
        def test_error(flux, failed): assert not flux.jobs

        def test_unfinished(own): assert not own.jobs
    """
    found = notices(source, passed=7, failed=2)
    assert list(found) == [(f"test_{name}", OMITTED) for name in ("first", "error", "unfinished")]
    assert "module fixture 'failed'" in found["test_first", OMITTED]
    assert "tmp_path_factory" not in found["test_first", OMITTED]


@slow
def test_an_empty_list_in_a_teardown_on_an_attached_instance(notices, engine, flux_instance_factory):
    source = """
        @pytest.fixture(scope="module")
        def campaign(flux):
            flux.submit(["false"])
            yield
            for job in flux.wait_all():
                job.check()

        def test_it(campaign): pass
    """
    uri = flux_instance_factory(broker=engine).uri
    assert list(notices(source, f"--flux-uri={uri}", "--flux-broker=auto", passed=1)) == [("test_it", OMITTED)]


# -- markers


@slow
@produces("marker-ignored")
@avoids("marker-ignored")
def test_a_marker_that_reaches_no_instance(notices, engine):
    source = f"""
        pytestmark = pytest.mark.flux(personality="minimal")

        @pytest.fixture(scope="module")
        def flux_instance(flux_instance_factory): return flux_instance_factory()

        @pytest.fixture(scope="module")
        def single(flux_instance_factory): return flux_instance_factory(1)

        @pytest.mark.flux(size=1, broker={engine!r}, fresh=False, stall_timeout=100, findings="error")
        def test_same(flux_instance): pass

        @pytest.mark.flux(size=2)
        class TestSilent:
            def test_no_instance(self): pass
            def test_keyword(self, single): pass
            def test_another(self, flux_instance, flux_instance_factory): flux_instance_factory()

        @pytest.mark.flux(size=[1, 2, 3])
        def test_sizes(flux_instance): pass

        @pytest.mark.flux(fresh=True, clock=["auto", "manual"])
        def test_fresh(single): pass
    """
    sizes = [(f"test_sizes[size={size}]", IGNORED) for size in (2, 3)]
    found = notices(source, passed=5, failed=3)
    assert list(found) == [*sizes, ("test_fresh", IGNORED)]
    assert "fresh=True, clock=['auto', 'manual'] does not" in found["test_fresh", IGNORED]


# -- fixtures that share a directory or table


@pytest.mark.slow
@pytest.mark.parametrize("cleanup", ["flux.kvs.unlink('app.run.lock')", ""])
def test_only_the_changes_of_the_ended_fixture_are_undone(notices, cleanup):
    source = f"""
        @pytest.fixture(scope="session", autouse=True)
        def base(flux): flux.kvs.put("app.old", "1")

        @pytest.fixture(scope="class")
        def lock(flux):
            flux.kvs.put("app.run.lock", "1")
            flux.kvs.unlink("app.old")
            flux.rpc("config.load", dict(flux.rpc("config.get"), app=dict(lock=1)))
            yield
            flux.rpc("config.load", dict(flux.rpc("config.get"), app=dict(data=1)))
            {cleanup}

        @pytest.fixture(scope="module")
        def data(flux):
            flux.kvs.put("app.run.data", "1" * 1000)
            flux.rpc("config.load", dict(flux.rpc("config.get"), app=dict(lock=1, data=1)))

        class TestLocked:
            def test_first(self, lock): pass
            def test_second(self, lock, data): pass

        @pytest.mark.parametrize("time", [1, 2])
        def test_unlocked(flux, data, time):
            assert [key for key, _ in flux.kvs.walk("app")] == ["app.old", "app.run", "app.run.data"]
            assert flux.rpc("config.get")["app"] == dict(data=1)
            flux.kvs.put("app.run.tidy", "1")
            flux.kvs.unlink("app.run.tidy")
    """
    assert not notices(source, "--flux-strict", passed=4)


SAME_VALUES = """
    def configure(flux, **values):
        for name, value in values.items():
            flux.kvs.put(f"app.{name}", value)
        flux.rpc("config.load", dict(flux.rpc("config.get"), app=values))
        flux.submit(["sleep", "1h" if flux.settings.clock else "0"]).check()

    @pytest.fixture(scope="class")
    def first(flux): configure(flux, mode="fast", first="1")

    @pytest.fixture(scope="module")
    def second(flux): configure(flux, mode="fast", second="1")

    @pytest.fixture(scope="module")
    def third(flux): flux.kvs.put("app.third", "1")

    @pytest.fixture(scope="module")
    def skipping(flux): pytest.skip()

    class TestFirst:
        def test_first(self, first): pass
        def test_skipped(self, skipping): pass
        def test_all(self, second, third): pass

    def test_second(flux, second):
        assert list(flux.kvs.ls("app")) == ["mode", "second", "third"]
        assert flux.rpc("config.get")["app"] == dict(mode="fast", second="1")
"""


@slow
def test_a_value_that_two_fixtures_have_written_outlasts_the_first(notices):
    assert not notices(SAME_VALUES, "--flux-strict", "-Werror", passed=3, skipped=1)


@slow
def test_listening_to_the_kvs_does_not_hold_the_clock(run):
    source = HEADER.replace('scope="session"', 'scope="session", clock="auto"') + textwrap.dedent(SAME_VALUES)
    run(source, "--flux-broker=embedded", "--flux-pedantic").assert_outcomes(passed=3, skipped=1)


# -- teardowns on a replacement


@pytest.mark.slow
@pytest.mark.parametrize(
    ("teardown", "errors"),
    [
        ("job.cancel()", 0),
        ("flux.run('flux kvs unlink absent', check=True)", 0),
        ("subprocess.run('flux kvs get absent', shell=True, env=flux.env).check_returncode()", 0),
        ("with flux.environ(): sh('flux kvs get absent')", 0),
        ("with patch.dict(os.environ, flux.env): sh('flux kvs get absent')", 0),
        ("subprocess.check_call(['false', flux.uri])", 0),
        ("subprocess.check_call(['false'], env=saved)", 0),
        ("subprocess.check_call(['ls', saved['FLUX_URI'].removeprefix('local://')])", 0),
        ("flux.run('true'); subprocess.run(['diff', os.devnull, request.config.rootpath], check=True)", 1),
        ("with flux.environ(): subprocess.check_call('false', shell=True, env={'PATH': os.defpath})", 1),
        ("job.check()", 1),
        ("flux.submit(['true'], urgency=0).wait(timeout=0.1)", 1),
        ("os.remove('absent')", 1),
        ("with ExitStack() as stack: stack.callback(job.cancel); assert False", 1),
        ("request.addfinalizer(pytest.fail); job.cancel()", 1),
    ],
)
def test_only_requests_and_commands_may_fail_on_a_replacement(notices, teardown, errors):
    source = f"""
        from contextlib import ExitStack
        from unittest.mock import patch

        @pytest.fixture(scope="module")
        def served(request):
            flux = request.getfixturevalue("flux")
            job, saved = flux.submit(["true"], urgency=0), flux.env
            yield
            {teardown}

        def test_stop(flux, served): flux.kill()
        def test_next(flux): pass
    """
    found = notices(source, passed=2, errors=errors)
    fact = "was suppressed, because its instance was replaced after test_it.py::test_stop"
    assert errors or fact in found["test_next", LOST]


@slow
@pytest.mark.parametrize("option", ["--flux-environ=no", "--flux-environ=session"])
def test_an_inherited_instance_does_not_excuse_a_failed_command(notices, monkeypatch, option):
    monkeypatch.setenv("FLUX_URI", "local:///absent/local-0")
    source = """
        @pytest.fixture(scope="module")
        def checked(flux):
            yield
            sh("false")

        def test_stop(flux, checked): flux.kill()
        def test_next(flux): pass
    """
    notices(source, option, passed=2, errors=1)


@slow
def test_a_wrong_cleanup_still_fails_on_its_own_instance(notices):
    source = """
        @pytest.fixture(scope="module")
        def data(flux):
            flux.kvs.put("data", "1")
            yield
            flux.kvs.get("misspelled")

        def test_stop(flux, data): flux.kill()
        def test_next(data): pass
    """
    notices(source, passed=2, errors=1)


# -- tests without the prepared state


@slow
@produces("fixture-state-lost")
@pytest.mark.parametrize(
    ("first", "action", "second"),
    [("", "sh('flux module reload job-list')", ""), ("", "", "size=2"), ("fresh=True", "", "")],
)
def test_a_fixture_that_reached_another_instance_through_the_environment(notices, first, action, second):
    source = f"""
        @pytest.fixture(scope="session", autouse=True)
        def inside(flux):
            with flux.environ():
                yield

        def setup_module(): sh("flux getattr size")

        class TestDrained(unittest.TestCase):
            @classmethod
            def setUpClass(cls):
                sh("flux resource drain 0")
                cls.addClassCleanup(sh, "flux resource undrain 0")
                cls.addClassCleanup(sh, "flux resource undrain 0")

            @pytest.mark.flux({first})
            def test_1(self): {action or "pass"}

            @pytest.mark.flux({second})
            def test_2(self): pass

        def test_unrelated(): pass
    """
    found = notices(source, passed=3)
    assert list(found) == [("test_2", LOST)]
    assert "without the state that TestDrained.setUpClass has" in found["test_2", LOST]
    assert "setup_module" not in found["test_2", LOST]


@slow
@pytest.mark.parametrize(
    ("setup", "command", "verb"),
    [
        ("flux run true", "flux job purge --force --num-limit=0", "purged"),
        ("flux submit --urgency=0 true", "flux job urgency $(flux job last) 16", "released"),
        ("flux queue stop; flux submit true", "flux queue start; flux queue drain", "released"),
        ("flux resource drain 0; flux submit true", "flux resource undrain 0; flux queue drain", "released"),
    ],
)
def test_jobs_that_an_earlier_test_has_changed(notices, setup, command, verb):
    source = f"""
        @pytest.fixture(scope="module")
        def prepared(flux): flux.run({setup!r}, check=True)

        def test_before(prepared): pass
        def test_change(flux, prepared): flux.run({command!r}, check=True)
        def test_unrelated(flux): pass
        def test_after(prepared): pass
    """
    found = notices(source, passed=4)
    assert list(found) == [("test_after", LOST)]
    assert f"{verb} during test_it.py::test_change" in found["test_after", LOST]


@slow
@avoids("fixture-state-lost")
@pytest.mark.parametrize("options", [[], ["--flux-pedantic"]])
def test_jobs_may_finish_or_be_released_by_a_fixture(notices, options):
    source = """
        @pytest.fixture(scope="module")
        def jobs(flux):
            held = flux.submit(["true"], urgency=0)
            flux.run(f"flux submit --dependency=afterok:{held} true", check=True)
            return flux.jobs

        @pytest.fixture(scope="module")
        def released(flux, jobs): flux.run(f"flux job urgency {jobs[0]} 16", check=True)

        @pytest.mark.parametrize("time", [1, 2, 3])
        def test_it(flux, jobs, released, time):
            for job in [*jobs, flux.submit(["true"])]:
                job.check()
    """
    assert not notices(source, "--flux-strict", *options, passed=3)


@slow
def test_a_suspended_broker_does_not_delay_a_wide_fixture(notices):
    source = """
        steps = pytest_flux.flux_instance(scope="module", size=2, restore=False)

        @pytest.fixture(scope="module", autouse=True)
        def inside(steps):
            with steps.environ():
                yield

        def test_suspend(steps): steps.brokers[1].stop()

        @pytest.mark.flux(stall_timeout=8)
        def test_resume(steps, tmp_path_factory): steps.brokers[1].cont()
    """
    assert not notices(source, passed=2)


def test_a_setup_sends_no_request_to_an_instance_that_is_stopping(run):
    source = """
        import pytest, pytest_flux

        @pytest.fixture(scope="module")
        def word(): pass

        def test_it(request):
            flux = pytest_flux.start(broker="embedded", size=2)
            # Rank 0 keeps answering while it waits for this broker.
            flux.brokers[1].stop()
            flux.lifecycle.begin_stop()
            try:
                request.getfixturevalue("word")
                assert len(flux.lifecycle.run.connections) == 0
            finally:
                flux.kill()
    """
    run(source, "--flux-findings=error:job-failed").assert_outcomes(passed=1)
