"""With ``broker="auto"``, a test that turns out to need the embedded broker gets its verdict there."""

import os
import re
from xml.etree import ElementTree

import pytest

from pytest_flux.feature_support.embedded_need import find_need, needs_embedded
from tests.findings.support import avoids, produces
from tests.plugin.instances.installed_flux import installed  # noqa: F401 - an autouse fixture

SOURCE = """
    import pytest, pytest_flux

    set_up = []

    @pytest.fixture(scope="module", autouse=True)
    def unrelated():
        set_up.append(1)
        yield
        raise OSError(f"set up {len(set_up)} time")

    @pytest.fixture(scope="module")
    def wide(flux_instance_factory):
        return flux_instance_factory()

    @pytest.fixture
    def app(flux_instance):
        return flux_instance.program("./app")

    @pytest.fixture
    def checked(wide):
        yield
        assert not wide.rejections

    def test_in_setup(app, flux_instance):
        flux_instance.submit(["./app"]).check()

    def test_caught(flux_instance):
        with pytest.raises(RuntimeError):
            flux_instance.rejections
        assert flux_instance.lifecycle.engine() == "embedded"

    def test_in_teardown(checked):
        pass

    def test_real_again(wide):
        assert wide.lifecycle.engine() == "system"

    def test_explicit(flux_instance_factory):
        flux_instance_factory(broker="system").rejections

    def test_wrong(wide):
        print("ran on", wide.lifecycle.engine())
        assert wide.rejections
    """


def rerun_tests(result, remedy="broker="):
    return set(re.findall(rf"::test_(\w+): the test needs the embedded broker .*{remedy}", result.stdout.str()))


@produces("needs-embedded")
@avoids("needs-embedded")
@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--flux-scope=session", "-n1"]], ids=["plain", "xdist"])
def test_only_tests_with_a_need_run_again(pytester, run_pytest, options):
    pytester.makepyfile(test_it=SOURCE)
    result = run_pytest("--junitxml=results.xml", *options)
    result.assert_outcomes(passed=3, failed=3, errors=1)
    assert rerun_tests(result) == {"in_setup", "in_teardown", "wrong"}
    result.stdout.fnmatch_lines(["E * set up 1 time", "*_ test_wrong _*", "E * assert []", "ran on embedded"])
    assert "ran on system" not in result.outlines
    assert len(ElementTree.parse("results.xml").findall(".//testcase[@name='test_in_setup']")) == 1


@pytest.mark.slow
def test_the_marker_that_the_notice_names_avoids_the_second_run(run):
    source = """
        import pytest

        def test_plain(flux_instance): flux_instance.rejections

        @pytest.mark.flux(broker="embedded")
        def test_marked(flux_instance): flux_instance.rejections
        """
    result = run(source, "--flux-broker=auto")
    result.assert_outcomes(passed=2)
    assert rerun_tests(result, re.escape('@pytest.mark.flux(broker="embedded")')) == {"plain"}


def test_the_first_run_neither_stops_pytest_nor_opens_the_debugger(pytester, run_pytest):
    pytester.makepyfile("""
        import unittest, pytest_flux

        class Test(unittest.TestCase):
            def test_start(self):
                with pytest_flux.start() as flux:
                    assert not flux.rejections

            def test_then(self):
                pass
        """)
    result = run_pytest("-x", "--pdb")
    result.assert_outcomes(passed=2)
    assert rerun_tests(result) == {"start"}


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.since("0.86", "fake nodes")
def test_needs_beside_a_real_flux(run, pytester, system_flux, monkeypatch):
    monkeypatch.delenv("FLUX_EXEC_PATH")
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)
    pytester.makefile(".toml", site='[[resource.config]]\nhosts = "node[1-8]"\ncores = "0-3"')
    source = """
        from pytest_flux.faults import slow

        def test_right(flux_instance):
            flux_instance.submit(["true"], nodes=4).check()

        def test_wrong(flux_instance):
            assert not flux_instance.submit(["true"], nodes=4).wait()

        def test_mock(flux_instance):
            assert flux_instance.submit_mock(0.01, nodes=4).wait()

        def test_fault(flux_instance):
            flux_instance.faults.add(slow())

        def test_users(flux_instance):
            flux_instance.other_users.fill()
        """
    result = run(source, "--flux-broker=auto", "--flux-cluster=site.toml", "--flux-scope=session")
    result.assert_outcomes(passed=4, failed=1)
    result.stdout.fnmatch_lines(["FAILED *test_wrong*"])
    assert rerun_tests(result, "flux_embed_sites") == {"right", "wrong", "fault", "users"}


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_a_second_run_must_submit_to_its_own_instance(pytester, run_pytest, scope):
    pytester.makepyfile(f"""
        import subprocess, pytest

        saved, built = [], []

        @pytest.fixture(scope="{scope}")
        def tidy(flux_instance):
            yield
            flux_instance.submit(["true"]).wait()

        def test_right(flux_instance, tidy):
            flux_instance.submit(["true"]).wait()
            assert not flux_instance.rejections

        def test_cached_result(flux_instance):
            if not built:
                built.append(flux_instance.run("flux run true", check=True))
            assert not flux_instance.rejections

        def test_stale(flux_instance):
            saved.append(flux_instance.env)
            subprocess.run("flux submit -qnope true", shell=True, env=saved[0])
            assert not flux_instance.rejections
        """)
    result = run_pytest(f"--flux-scope={scope}")
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*_ test_stale _*", '*kept a handle or URI*broker="embedded"*'])


@produces("job-never-ran")
@avoids("job-never-ran")
@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.since("0.86", "fake nodes")
def test_tasks_on_fake_nodes_never_go_unnoticed(run, pytester, system_flux, monkeypatch):
    monkeypatch.delenv("FLUX_EXEC_PATH")
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)
    pytester.makefile(".toml", site='[[resource.config]]\nhosts = "node[1-8]"\ncores = "0-3"')
    source = """
        import time, pytest, pytest_flux

        def site():
            with pytest_flux.start(cluster="site.toml") as flux:
                yield flux

        own, wide = pytest.fixture(site, name="own"), pytest.fixture(site, name="wide", scope="module")
        fake = pytest_flux.flux_instance(conf={"fake-resources": {"nnodes": 8}})

        @pytest.mark.flux(cluster="site.toml")
        def test_waits(flux_instance, tmp_path):
            flux_instance.submit(["touch", str(tmp_path / "done")], nodes=2)
            while not (tmp_path / "done").exists():
                time.sleep(0.1)

        def test_right(own): own.run("flux run -N2 true", check=True)
        def test_wrong(own): assert own.run("flux run -N2 true").returncode
        def test_wide_mock(wide): assert wide.submit_mock(0.01, nodes=4).wait()
        def test_wide_fails(wide): wide.run("flux run -N2 true", check=True)
        def test_fake_right(fake): fake.submit(["true"], nodes=2).check()

        @pytest.mark.xfail(strict=True)
        def test_fake_known(fake): fake.submit(["true"], nodes=2).check()

        @pytest.mark.xfail("fake is not None", strict=True)
        def test_fake_true_string(fake): fake.submit(["true"], nodes=2).check()

        @pytest.mark.xfail("fake is None", strict=True)
        def test_fake_false_string(fake): fake.submit(["true"], nodes=2).check()

        def test_wide_slow(wide):
            wide.run("flux run -N2 true")
            time.sleep(6)

        def test_fake_restart(fake):
            fake.submit(["true"], nodes=2).wait()
            fake.stop()
            fake.start()

        @pytest.mark.flux(findings="error:stand-in-unused")
        def test_fake_finding(fake):
            fake.program("solver")
            fake.submit(["solver"], nodes=2).wait()

        @pytest.mark.flux(findings="error")
        def test_fake_filtered(fake): fake.submit(["true"], nodes=2).check()
        """
    result = run(source, "--flux-broker=auto", "-v")
    result.assert_outcomes(passed=9, failed=2, xfailed=2)
    repeated = {"waits", "right", "fake_right", "fake_finding", "fake_false_string"}
    assert rerun_tests(result, "flux_embed_sites") == repeated
    noticed = re.findall(r"::test_(\w+): .*a job never ran.*flux_embed_sites", result.stdout.str())
    on_fake_resources = {"fake_restart", "fake_known", "fake_true_string", "fake_filtered"}
    assert set(noticed) == {"wrong", "wide_fails", "wide_slow", *on_fake_resources}
    result.stdout.fnmatch_lines(["FAILED *test_wide_fails*"])


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.since("0.86", "fake nodes")
def test_a_test_of_start_does_not_wait_for_ever_for_a_lost_job(run, pytester, system_flux, monkeypatch):
    monkeypatch.delenv("FLUX_EXEC_PATH")
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)
    pytester.makefile(".toml", site='[[resource.config]]\nhosts = "node[1-8]"\ncores = "0-3"')
    source = """
        import time, pytest, pytest_flux

        def site():
            with pytest_flux.start(cluster="site.toml", timeout=15) as flux:
                yield flux

        own, wide = pytest.fixture(site, name="own"), pytest.fixture(site, name="wide", scope="module")

        def wait_for_result(flux, path):
            flux.submit(["touch", str(path)], nodes=2)
            while not path.exists():
                time.sleep(0.1)

        def test_own(own, tmp_path): wait_for_result(own, tmp_path / "done")
        def test_wide(wide, tmp_path): wait_for_result(wide, tmp_path / "done")
        """
    result = run(source, "--flux-broker=auto")
    result.assert_outcomes(passed=1, skipped=1)
    assert rerun_tests(result, "flux_embed_sites") == {"own"}
    assert (result.stdout.str() + result.stderr.str()).count("The test is interrupted: real brokers") == 2


@pytest.mark.slow
def test_a_second_run_may_restart_its_instance(pytester, run_pytest):
    pytester.makepyfile("""
        import pytest

        def restart(flux):
            flux.stop()
            flux.start()

        def reload(flux):
            flux.run("flux module reload job-ingest", check=True)

        @pytest.mark.parametrize("reset", [restart, reload])
        def test_it(flux_instance, reset):
            flux_instance.submit(["false"]).wait()
            assert not flux_instance.rejections
            reset(flux_instance)
        """)
    result = run_pytest()
    result.assert_outcomes(passed=2)
    assert "needs the embedded broker" in result.stdout.str()


@pytest.mark.slow
def test_other_plugins_see_no_failure_of_an_abandoned_run(pytester, run_pytest):
    pytester.makeconftest("""
        import pytest

        @pytest.hookimpl(wrapper=True, trylast=True)
        def pytest_runtest_makereport():
            report = yield
            assert not report.failed
            return report
        """)
    pytester.makepyfile("def test_it(flux_instance): assert not flux_instance.rejections")
    result = run_pytest()
    assert (result.ret, rerun_tests(result)) == (0, {"it"})


def test_a_need_is_found_behind_other_errors():
    outer, inner = KeyError(), OSError()
    outer.__cause__, inner.__context__ = inner, outer
    assert find_need(outer) is None
    needs_embedded("a feature", inner)
    assert find_need(outer) == "a feature"
