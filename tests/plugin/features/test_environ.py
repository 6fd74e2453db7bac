"""``--flux-environ``, and ``pytest_flux.start()`` in a conftest."""

import os

import pytest

import pytest_flux

HELPERS = """
    import os, subprocess, unittest, pytest

    def flux(words):
        return subprocess.check_output(f"flux {words}", shell=True, text=True).strip()
"""

CONFTEST = """
    URI = flux("getattr local-uri")

    def pytest_unconfigure():
        print("at the end:", flux("getattr rundir"))
"""

SUITE = """
    from conftest import URI

    @pytest.mark.parametrize("size", [flux("getattr size")])
    def test_leaves_things(size):
        assert size == "2"
        flux("kvs put key=1; flux run --job-name=earlier false; flux cancel $(flux submit sleep 100)")
        flux("run --env=FLUX_SHELL_RC_PATH=/ignored true")

    @pytest.mark.flux(size=1)
    def test_own_instance(flux_instance):
        flux("run true")
        assert len(flux_instance.jobs) == 1

    @pytest.mark.flux(size=1)
    def test_marker_alone():
        assert flux("getattr size") == "1"

    @pytest.mark.flux
    def test_nothing_is_restored():
        assert (os.environ["FLUX_URI"], flux("kvs get key")) == (URI, "1")

    def test_fails():
        flux("run --job-name=culprit false")
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], pytest.param(["-n1"], marks=pytest.mark.slow)], ids=["plain", "xdist"])
def test_session(run, pytester, options):
    pytester.makeconftest(HELPERS + CONFTEST)
    pytester.makeini("[pytest]\nflux_environ = session")
    result = run(HELPERS + SUITE, "--flux-size=2", "--flux-report=report.html", *options)
    result.assert_outcomes(passed=4, failed=1)
    result.stdout.fnmatch_lines(
        ["*flux: job * (session)*", "culprit: failed*", "*try --flux-pedantic*", "*leaves_th*"]
    )
    result.stdout.no_fnmatch_line("earlier: failed*")
    assert result.outlines[-1].startswith("at the end: /")
    assert not os.path.exists(result.outlines[-1].split()[-1])


def test_session_obeys_conftests_and_reports_dead_brokers(run, pytester):
    pytester.makeconftest("""
        instances = []

        def pytest_configure(config):
            config.option.flux_size = 2

        def pytest_flux_instance_started(instance):
            instances.append(instance)

        def pytest_unconfigure():
            print("running:", [each.is_running for each in instances])
        """)
    source = """
    import time
    from conftest import instances

    def test_kills():
        os.kill(int(flux("exec -r1 flux getattr broker.pid")), 9)
        while not instances[0].lifecycle.run.dead_brokers():
            time.sleep(0.01)

    def test_later():
        pass
    """
    result = run(HELPERS + source, "--flux-environ=session")
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["*teardown of test_kills*", "*rank 1 with exit code 137", "running: [[]True]"])


@pytest.mark.system_flux
@pytest.mark.parametrize("role", ["owner", "guest"])
def test_session_beside_a_real_flux(run, pytester, system_flux, monkeypatch, role):
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)
    pytester.makeconftest(HELPERS + CONFTEST)
    source = HELPERS + "    from conftest import URI\n    def test(): assert flux('getattr local-uri') == URI"
    result = run(
        source, "--flux-environ=session", "--flux-broker=auto", f"--flux-role={role}", "--flux-require=system"
    )
    result.assert_outcomes(passed=1)
    assert result.ret == (role == "guest")


@pytest.mark.slow
def test_session_leaves_an_attached_instance_running(run):
    with pytest_flux.start(broker="embedded") as flux:
        source = HELPERS + "    def test(): flux('kvs put key=1')"
        run(source, "--flux-environ=session", f"--flux-uri={flux.uri}").assert_outcomes(passed=1)
        assert flux.kvs.get("key") == b"1"


@pytest.mark.usefixtures("no_flux_on_path")
@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--flux-broker=system", "no real Flux"),
        ("--flux-bad-days=1", "use --flux-environ=test"),
        ("--flux-environ=module", "valid values"),
    ],
)
def test_impossible_sessions(run, option, message):
    result = run("def test(): pass", "--flux-environ=session", option)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    assert message in result.stderr.str()


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_each_test(run, scope):
    source = """
    OUTSIDE = os.environ.get("FLUX_URI"), os.environ["PATH"]

    @pytest.fixture
    def inside(flux_instance):
        assert os.environ["FLUX_URI"] == flux_instance.uri
        yield
        assert os.environ["FLUX_URI"] == flux_instance.uri

    @pytest.mark.parametrize("turn", [1, 2])
    def test_late(request, turn):
        assert request.getfixturevalue("flux_instance").uri == os.environ["FLUX_URI"]

    def test_last_instance(flux_instance_factory):
        _, last = flux_instance_factory(), flux_instance_factory()
        assert os.environ["FLUX_URI"] == last.uri

    @pytest.mark.usefixtures("inside")
    class TestCommands(unittest.TestCase):
        def test_size(self):
            assert flux("getattr size") == "1"

    def test_patches(monkeypatch, flux_instance):
        monkeypatch.delenv("FLUX_URI")
        monkeypatch.setenv("PATH", "/missing", prepend=":")

    def test_without_instance():
        assert (os.environ.get("FLUX_URI"), os.environ["PATH"]) == OUTSIDE
    """
    run(HELPERS + source, "--flux-environ=test", f"--flux-scope={scope}").assert_outcomes(passed=6)


@pytest.mark.slow
def test_start_in_a_conftest_counts_for_the_requirement(run, pytester):
    pytester.makeconftest("""
        import pytest_flux

        flux = pytest_flux.start(broker="embedded")

        def pytest_unconfigure():
            flux.stop()
        """)
    result = run("def test(): pass", "--flux-require=system")
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    result.stdout.fnmatch_lines(["*--flux-require=system failed*", "*start() ignores*--flux-environ=session"])


@pytest.mark.slow
def test_a_filter_applies_to_tests_that_use_only_the_instance_of_the_session(run):
    source = """
        import subprocess

        def test_size():
            assert subprocess.check_output(["flux", "getattr", "size"], text=True).strip() == "2"

        def test_ignores_a_rejection():
            subprocess.run(["flux", "submit", "--queue=missing", "true"])
    """
    result = run(source, "--flux-size=2", "--flux-environ=session", "--flux-findings=error:rejected-submission")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["FAILED *::test_ignores_a_rejection*"])
