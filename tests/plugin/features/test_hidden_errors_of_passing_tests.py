"""A passing test shows its failed commands and requests with -rP, and fails on them with a filter."""

import os
import re
import textwrap

import pytest

import pytest_flux
from tests.plugin.features.hidden_errors_prelude import PRELUDE

BOTH = "--flux-findings=error:command-failed,error:request-failed"
HIDDEN = """
    def test_tool(site):
        quiet("tree")
"""


@pytest.fixture
def check(request, run):
    """Run tests, and expect exactly those with "wrong" in their name to fail, or all of them."""

    def run_tests(source, *options, all_fail=False):
        if "import flux" in source:
            request.getfixturevalue("flux_python")
        result = run(PRELUDE + textwrap.dedent(source), "-v", *options)
        outcomes = dict(re.findall(r"^\S+::(\S+) (?:<- \S+ )?([A-Z]+)", result.stdout.str(), re.MULTILINE))
        assert outcomes
        assert outcomes == {name: "FAILED" if all_fail or "wrong" in name else "PASSED" for name in outcomes}
        return result.stdout.str()

    return run_tests


@pytest.mark.slow
def test_filters(check):
    source = """
        def test_wrong_command(site):
            quiet("tree")

        def test_wrong_request(site):
            import flux
            with contextlib.suppress(OSError):
                flux.Flux().rpc("absent.get").get()

        def test_wrong_although_seen(site):
            with pytest.raises(subprocess.CalledProcessError):
                site.run("flux tree", check=True)

        def test_wrong_before_restart(site):
            quiet("tree")
            site.stop()
            site.start()

        def test_wrong_before_kill(site):
            quiet("tree")
            site.kill()

        def test_wrong_without_fixture():
            with pytest_flux.start(broker="embedded") as flux:
                flux.run("flux tree")

        @pytest.mark.flux(findings="default:command-failed")
        def test_exempt(site):
            quiet("tree")

        def test_results_of_jobs_are_no_errors(site):
            assert quiet("run", "false") == quiet("submit", "--queue=absent", "true") == 1

        def test_stop_and_kill(site):
            site(size=1).stop()
            site.kill()
    """
    output = check(source, BOTH)
    assert "[command-failed] is an error because of --flux-findings" in output
    assert "not-examined" not in output


@pytest.mark.slow
def test_only_the_setup_and_call_of_the_test_count(check):
    source = """
        wide = pytest_flux.flux_instance(scope="module")
        remembered = []

        @pytest.fixture
        def before(wide):
            wide.run("flux tree")

        @pytest.fixture
        def after(wide):
            yield
            wide.run("flux tree")

        def test_wrong_setup(before): pass

        def test_teardown(after): pass

        def test_next(wide):
            remembered.append(wide)

        def test_instance_of_other_tests(flux_instance):
            remembered[0].run("flux tree")
    """
    check(source, BOTH)


@pytest.mark.slow
def test_lost_connections_do_not_count(check):
    source = """
        from pytest_flux.faults import outage

        pytestmark = [pytest.mark.flux(clock="manual"), pytest.mark.flux_faults(outage(at="5m", lasts="10m"))]

        def test_refused(site):
            site.clock.advance("6m")
            for number in range(14):
                assert quiet("kvs", "get", f"key{number}") == 1

        def test_lost(site):
            import flux
            handle = flux.Flux()
            future = handle.rpc("job-manager.wait", {"id": site.submit(["true"], urgency=0, flags=["waitable"]).id})
            command = ["flux", "job", "wait-event", "-v", str(site.jobs[0]), "clean"]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as waiting:
                waiting.stdout.readline()
                site.clock.advance("6m")
            assert waiting.returncode == 1
            with pytest.raises(ConnectionError):
                future.get()

        def test_proxy(site):
            command = ["flux", "proxy", site.uri, "echo started; exec sleep 600"]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as proxy:
                proxy.stdout.readline()
                site.clock.advance("6m")
            assert proxy.returncode == 129

        @pytest.mark.flux(findings="ignore:missed-fault")
        def test_socket_is_gone(site):
            assert quiet("jobs", env={**os.environ, "FLUX_URI": f"{site.uri}-of-an-exited-broker"}) == 1

        def test_wrong_among_refused(site):
            quiet("kvs", "get", "absent")
            site.clock.advance("6m")
            quiet("uptime")
    """
    assert "[command-failed] `flux uptime` failed" in check(source, BOTH)


@pytest.mark.slow
def test_a_slow_test_gets_the_verdict_of_a_fast_one(check):
    source = """
        @pytest.mark.flux(timeout=3)
        def test_slow(site, request):
            from pytest_flux.plugin.verdict.collection import register_of

            site.submit(["true"]).wait(timeout=60)
            quiet("uptime", env={**os.environ, "FLUX_URI": f"{site.uri}-of-an-exited-broker"})
            while not any(each.code == "command-failed" for each in register_of(request.node).shown):
                time.sleep(0.1)
    """
    check(source, BOTH)


def test_a_plain_run_shows_nothing(check, pytester):
    output = check(HIDDEN, "--junitxml=junit.xml", "-o", "junit_logging=all", "--flux-findings=error")
    assert "command-failed" not in output + (pytester.path / "junit.xml").read_text()


@pytest.mark.parametrize("option", ["-rP", "-rA"])
def test_the_report_of_a_passed_test(check, option):
    assert check(HIDDEN, option).count("[command-failed] `flux tree` failed") == 1


def test_ignored_errors_are_not_shown(check):
    assert "[command-failed]" not in check(HIDDEN, "-rP", "--flux-findings=ignore:command-failed")


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1])
def test_the_page(run, pytester, workers):
    pytest.importorskip("xdist")
    result = run(PRELUDE + textwrap.dedent(HIDDEN), "--flux-report=page.html", f"-n{workers}")
    result.assert_outcomes(passed=1)
    assert "command-failed" not in result.stdout.str()
    assert (pytester.path / "page.html").read_text().count("`flux tree` failed") == 1


@pytest.mark.slow
def test_not_examined_in_an_attached_instance(check):
    with pytest_flux.start(broker="embedded") as outer:
        output = check(HIDDEN, BOTH, f"--flux-uri={outer.uri}", all_fail=True)
    assert "error:command-failed, error:request-failed could not be checked: only embedded" in output


@pytest.mark.slow
def test_not_examined_if_the_record_is_lost(check):
    source = """
        def test_tool(site):
            quiet("tree")
            os.unlink(site.lifecycle.findings.failed_calls._path)
    """
    output = check(source, BOTH, all_fail=True)
    assert "could not be checked: the record of failed commands and requests could not be read" in output


@pytest.mark.slow
def test_notice_on_bad_days(run):
    pytest.importorskip("hypothesis")
    source = """
        @pytest.mark.flux(clock="manual")
        def test_tool(site):
            site.submit(["true"])
            site.wait_all()
    """
    result = run(PRELUDE + textwrap.dedent(source), BOTH, "--flux-bad-days=1")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(
        ["*error:command-failed, error:request-failed could not be checked: --flux-bad-days*"]
    )


@pytest.mark.system_flux
def test_not_examined_on_real_brokers(check, system_flux):
    output = check(HIDDEN, BOTH, f"--flux-broker={system_flux}", all_fail=True)
    assert "could not be checked: only embedded" in output


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.parametrize("where", ["pytest", "program"])
def test_not_examined_with_the_c_bindings(pytester, system_flux, monkeypatch, where):
    with pytest_flux.start(broker=system_flux) as real:
        library = real.run("flux python -c 'import flux; print(flux.__path__[0])'", check=True).stdout.strip()
    monkeypatch.setenv("PYTHONPATH", os.path.dirname(library), prepend=os.pathsep)
    source = f"""
        PROGRAM = "import flux, _flux._core; assert _flux._core.__file__.endswith('.so')"

        def test_tool(site):
            if subprocess.run([sys.executable, "-c", PROGRAM], env=ORIGINAL).returncode:
                pytest.skip("this Python cannot load the C bindings")
            {"exec(PROGRAM)" if where == "pytest" else "site.run([sys.executable, '-c', PROGRAM], check=True)"}

        ORIGINAL = dict(os.environ)
    """
    pytester.makepyfile(PRELUDE + textwrap.dedent(source))
    result = pytester.runpytest_subprocess(BOTH, "--flux-broker=embedded")
    if result.parseoutcomes().get("skipped"):
        pytest.skip("this Python cannot load the C bindings")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*: error:request-failed could not be checked: the C bindings*"])


@pytest.mark.slow
def test_the_marker_in_the_failure_exempts_the_test(check):
    source = """
        {marker}
        def test_{name}(site):
            import flux
            with contextlib.suppress(OSError):
                flux.Flux().rpc("absent.get").get()
            quiet("tree")
            quiet("submit", "--queue=absent", "true")
    """
    option = f"{BOTH},error:rejected-submission"
    output = check(source.format(marker="", name="wrong"), option)
    marker = re.search(r"on purpose, add (.*)", output)[1]
    check(source.format(marker=marker, name="exempt"), option)
