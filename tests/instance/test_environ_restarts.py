"""An open block of ``environ()`` follows a restart of its instance."""

import multiprocessing
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import pytest_flux
from pytest_flux.faults import outage
from pytest_flux.instance import environ_blocks
from tests.findings.support import recorded

pytestmark = pytest.mark.slow


@pytest.fixture
def start():
    """Start instances in a thread, where the plugin does not enter them, so the test's blocks are the only ones."""
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:

        def start(broker="embedded", **settings):
            flux = pool.submit(pytest_flux.start, broker=broker, **settings).result()
            stack.callback(flux.stop)
            return flux

        yield start


def restart(flux):
    flux.stop()
    flux.start()


def check_like_a_new_block(flux):
    before = dict(os.environ)
    with flux.environ():
        restart(flux)
        restart(flux)
        followed = dict(os.environ)
        subprocess.run(["flux", "submit", "--urgency=0", "true"], check=True)
        assert len(flux.jobs) == 1
    assert dict(os.environ) == before
    with flux.environ():
        assert followed == dict(os.environ)


@pytest.mark.parametrize("rundir", [None, "run", "long" * 30], ids=["temporary", "given", "long"])
def test_a_block_follows_restarts(engine, short_path, start, rundir):
    if rundir:
        (rundir := short_path / rundir).mkdir()
    check_like_a_new_block(start(broker=engine, cores=2, rundir=rundir))


def test_a_block_follows_a_simulated_site(flux_instance_factory):
    flux = flux_instance_factory(2, broker="embedded", role="guest", clock="manual", hosts="node[1-2]", pedantic=True)
    # The plugin enters the last instance, and its block would follow the restarts too.
    flux_instance_factory(broker="embedded")
    flux.program("solver")
    check_like_a_new_block(flux)
    with flux.environ():
        restart(flux)
        assert subprocess.check_output([shutil.which("flux"), "getattr", "size"], env={}) == b"2\n"


def test_a_block_of_the_owner_loses_the_socket_of_an_outage(start):
    flux = start()
    flux.faults.add(outage(lasts="1h"))
    check_like_a_new_block(flux.owner)


def test_a_newer_block_stays_and_restores_the_new_address(start):
    first, second = start(), start()
    before = dict(os.environ)
    with first.environ():
        with first.environ(), second.environ():
            restart(first)
            assert os.environ["FLUX_URI"] == second.uri
        assert os.environ["FLUX_URI"] == first.uri
    assert dict(os.environ) == before


def test_the_values_of_the_test_stay():
    with pytest_flux.start(broker="embedded") as flux, flux.environ(), pytest.MonkeyPatch.context() as patch:
        own = {"FLUX_URI": f"local://{flux.rundir}-proxy/local-0", "FIRST_RUN": flux.rundir}
        for name, value in own.items():
            patch.setenv(name, value)
        patch.setenv("PATH", "/wrappers", prepend=os.pathsep)
        length = len(os.get_exec_path())
        restart(flux)
        assert own.items() <= os.environ.items()
        assert (os.get_exec_path()[0], len(os.get_exec_path())) == ("/wrappers", length)


@pytest.mark.parametrize("mode", ["no", "test"])
def test_a_patch_brings_back_no_address(pytester, monkeypatch, mode):
    monkeypatch.delenv("FLUX_URI", raising=False)
    pytester.makepyfile(
        """
        import os, pytest

        @pytest.fixture(autouse=True)
        def no_address():
            assert "FLUX_URI" not in os.environ

        @pytest.mark.parametrize("patched_run", [0, 1, 2, None])
        def test_it(flux_instance, monkeypatch, patched_run):
            with flux_instance.environ():
                for run in range(3):
                    flux_instance.start()
                    if run == patched_run:
                        monkeypatch.setenv("FLUX_URI", flux_instance.uri)
                    flux_instance.stop()
        """
    )
    result = pytester.runpytest_subprocess("--flux-broker=embedded", f"--flux-environ={mode}", "-p", "no:randomly")
    result.assert_outcomes(passed=4)


def test_the_block_of_a_test_is_entered_again_only_for_new_settings(pytester):
    pytester.makepyfile(
        """
        import dataclasses, os

        def test_it(flux_instance, monkeypatch):
            monkeypatch.setenv("FLUX_EXEC_PATH", "/commands")
            flux_instance.stop()
            flux_instance.start()
            assert (os.environ["FLUX_URI"], os.environ["FLUX_EXEC_PATH"]) == (flux_instance.uri, "/commands")
            flux_instance.stop()
            flux_instance.settings = dataclasses.replace(flux_instance.settings, clock="manual")
            flux_instance.start()
            assert os.environ["PYTEST_FLUX_CLOCK"] == flux_instance.env["PYTEST_FLUX_CLOCK"]
        """
    )
    pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-environ=test").assert_outcomes(passed=1)


def test_an_abandoned_block_keeps_its_dead_address(start):
    flux = start()
    uri, abandon = flux.uri, environ_blocks.make_finalizer(flux.lifecycle, lambda _: False)
    with flux.environ():
        abandon()
        restart(flux)
        assert os.environ["FLUX_URI"] == uri


@pytest.mark.forks
def test_a_pool_that_only_computes_gets_no_notice_after_a_restart():
    context = multiprocessing.get_context("fork")
    with pytest_flux.start(broker="embedded") as flux, flux.environ(), context.Pool(1) as pool, recorded() as found:
        restart(flux)
        assert pool.apply(abs, [-1]) == 1
    assert [each.code for each in found] == ["worker-without-instance"]
