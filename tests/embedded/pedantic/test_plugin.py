"""The terminal summary names the tests that rely on a leniency, and ``--flux-pedantic`` fails them."""

from __future__ import annotations

import pytest

import pytest_flux

SOURCE = """
import pytest

@pytest.fixture
def late(flux_instance):
    yield
    flux_instance.run("FLUX_SHELL_RC_PATH=/late flux run true", check=True)

@pytest.mark.parametrize("number", [1, 2])
def test_reload(flux_instance, number):
    flux_instance.rpc("attr.set", {"name": "conf.shell_pluginpath", "value": "/x"})
    flux_instance.rpc("attr.rm", {"name": "conf.shell_pluginpath"})

def test_clean(flux_instance):
    flux_instance.submit(["true"]).wait()

def test_teardown(late):
    pass

def test_factory(flux_instance_factory):
    flux_instance_factory(conf={"exec": {"service": "sdexec"}}).stop()
"""


@pytest.fixture
def run(pytester, run_pytest):
    def run_module(source, *arguments):
        pytester.makepyfile(test_it=source)
        return run_pytest("--flux-broker=embedded", "-p", "no:cacheprovider", *arguments)

    return run_module


def _listed(result):
    return [line.split()[:2] for line in result.outlines if "flux-core" in line]


@pytest.mark.parametrize(
    "option", ["--flux-scope=function", "--flux-scope=session", pytest.param("-n2", marks=pytest.mark.slow)]
)
@pytest.mark.slow
def test_summary_names_the_tests(run, option):
    result = run(SOURCE, "-W", "error", option)
    result.assert_outcomes(passed=5)
    assert sorted(_listed(result)) == [
        ["test_it.py::test_factory:", "exec.service=sdexec"],
        ["test_it.py::test_reload[1]:", "conf.shell_pluginpath=/x"],
        ["test_it.py::test_reload[2]:", "conf.shell_pluginpath=/x"],
        ["test_it.py::test_teardown:", "FLUX_SHELL_RC_PATH=/late"],
    ]


@pytest.mark.slow
def test_summary_shortens_a_long_list(run):
    result = run(SOURCE.replace("[1, 2]", "range(8)"), "-k", "reload", "--flux-scope=session")
    assert [words[0] for words in _listed(result)][-2:] == ["test_it.py::test_reload[4]:", "3"]


@pytest.mark.slow
def test_pedantic_fails_them(run):
    run(SOURCE, "--flux-pedantic").assert_outcomes(passed=2, failed=3, errors=1)


def test_attached_instance_must_be_pedantic(run):
    with pytest_flux.start(broker="embedded") as instance:
        result = run(SOURCE, "-k", "clean", "-rs", "--flux-pedantic", f"--flux-uri={instance.uri}")
    result.stdout.fnmatch_lines(["*was started without --pedantic*"])


def test_setting_is_a_bool():
    with pytest.raises(pytest_flux.SettingsError, match="pedantic='yes': expected True or False"):
        pytest_flux.Settings(pedantic="yes")


@pytest.mark.slow
def test_instances_from_start_are_reported(pytester):
    pytester.makepyfile(
        test_own="""
        import pytest, pytest_flux

        COMMAND = "FLUX_SHELL_RC_PATH=/own flux run true"

        @pytest.fixture(scope="module")
        def own():
            with pytest_flux.start(broker="embedded") as flux:
                yield flux

        def test_stopped():
            with pytest_flux.start(broker="embedded") as flux:
                flux.run(COMMAND, check=True)

        def test_still_running(own):
            own.run(COMMAND, check=True)

        def test_innocent(own):
            pass
        """
    )
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(passed=3)
    listed = [line.partition(": ")[0] for line in result.outlines if "RC_PATH=/own" in line]
    assert listed == ["test_own.py::test_stopped", "test_own.py::test_still_running"]
