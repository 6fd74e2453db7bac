"""Sandboxes with the plugin's ways to provide an instance."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from pytest_flux.system import process_table

pytestmark = pytest.mark.needs("bubblewrap")

CHECK = """
import pytest

def check(site, tmp_path):
    script = f"ls -A /p/scratch; touch /p/scratch/left {tmp_path}/made; test -r {__file__} -a ! -w {__file__}"
    job = site.submit(script)
    job.check()
    assert job.output().stdout == b"" and (tmp_path / "made").exists()
"""
TWICE = """
@pytest.mark.parametrize("turn", range(2))
def test(flux_instance, tmp_path, turn):
    check(flux_instance, tmp_path)
"""


@pytest.mark.parametrize(
    "options", ["--flux-keep-alive --flux-prestart=1", pytest.param("--flux-shared -n1", marks=pytest.mark.slow)]
)
def test_each_test_gets_empty_directories(pytester, run_pytest, options):
    pytester.makeini("[pytest]\nflux_scope = session\nflux_sandbox =\n  /p/other\n  /p/scratch")
    pytester.makepyfile(CHECK + TWICE)
    run_pytest(*options.split()).assert_outcomes(passed=2)


@pytest.mark.slow
def test_sandbox_from_the_hook(pytester, run_pytest):
    pytester.makeconftest(
        """
        import dataclasses

        def pytest_flux_settings(settings):
            return dataclasses.replace(settings, sandbox="/p/scratch")
        """
    )
    pytester.makepyfile(CHECK + TWICE)
    run_pytest("--flux-scope=session").assert_outcomes(passed=2)


@pytest.mark.slow
def test_marker_reaches_the_factory_in_a_wide_fixture(pytester, run_pytest):
    source = """
@pytest.fixture(scope="module")
def site(flux_instance_factory):
    return flux_instance_factory()

@pytest.mark.parametrize("has", [False, *[pytest.param(True, marks=pytest.mark.flux(sandbox="/p/scratch"))] * 2])
def test(site, tmp_path, has):
    assert bool(site.settings.sandbox) == has
    if has:
        check(site, tmp_path)
"""
    pytester.makepyfile(CHECK + source)
    run_pytest("--flux-broker=embedded").assert_outcomes(passed=3)


@pytest.mark.slow
@pytest.mark.parametrize("signum", [signal.SIGKILL, signal.SIGINT])
def test_nothing_is_left_after_a_signal(pytester, signum):
    pytester.makepyfile(
        """
        def test(flux_instance):
            flux_instance.submit("touch /p/scratch/file; setsid sleep 600 & sleep 600").wait("RUN")
            flux_instance.run(f"setsid sleep 600 & echo; echo READY {flux_instance.rundir}; sleep 600", stdout=None)
        """
    )
    command = [sys.executable, "-m", "pytest", "-s", "--flux-sandbox=/p/scratch", "--basetemp=base"]
    mark = f"MARK_{os.urandom(6).hex()}"
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, mark: "1"}) as process:
        rundir = Path(next(line for line in process.stdout if line.startswith("READY")).split()[1])
        process.send_signal(signum)
        process.wait(60)
    deadline = time.monotonic() + 30
    while rundir.exists() or process_table.with_environment([mark.encode()]):
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.slow
def test_copy_is_not_made_in_advance(pytester, run_pytest):
    pytester.makepyfile(
        """
        import pathlib, pytest, pytest_flux

        @pytest.mark.flux(sandbox_copy=".")
        @pytest.mark.parametrize("turn", range(2))
        def test(flux_instance, turn):
            assert flux_instance.path("late").exists() == bool(turn)
            # An instance that was started in advance has had time to make its copy once this one is up.
            with pytest_flux.start(sandbox=True):
                pathlib.Path("late").touch()
        """
    )
    run_pytest("--flux-prestart=1").assert_outcomes(passed=2)
