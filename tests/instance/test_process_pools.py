"""The processes of pools get the environment of environ(), or are reported.

Fork servers and joblib's workers last as long as their interpreter, so each scenario is a program.
"""

from __future__ import annotations

import multiprocessing.pool
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from unittest import mock

import pytest

import pytest_flux
from tests.findings.support import avoids, produces

pytestmark = pytest.mark.slow

SITE = Path(__file__).parents[2] / "examples/script/site.toml"
PROGRAM = """
import os, socket, sys
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

def look():
    return dict(os.environ), socket.gethostname()

def check_new_process(method):
    with ProcessPoolExecutor(1, get_context(method)) as pool:
        assert pool.submit(look).result() == look()

if __name__ == "__main__":
    from pytest_flux import _host, start
    found = []
    _host.current().takes_findings, _host.current().report = True, found.append

    def take():
        taken, found[:] = {(each.code, each.fact.rpartition(", so ")[2]) for each in found}, []
        return taken
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.delenv("FLUX_URI", raising=False)

    def run_scenario(body):
        (tmp_path / "scenario.py").write_text(PROGRAM + body)
        done = subprocess.run([sys.executable, "scenario.py"], cwd=tmp_path, capture_output=True, timeout=100)
        assert done.returncode == 0, done.stderr.decode()

    return run_scenario


@avoids("stale-worker", "worker-without-instance")
@pytest.mark.parametrize("is_server_older", [True, False])
def test_new_processes_have_the_current_environment(run, is_server_older):
    run(f"""
    if {is_server_older}:
        check_new_process("forkserver")
    site = dict(role="guest", pedantic=True, cluster={str(SITE)!r})
    with start(broker="embedded", **site) as first, start(broker="embedded") as second:
        host = socket.gethostname()
        with first.environ():
            assert socket.gethostname() != host
            for method in ("forkserver", "fork", "spawn"):
                check_new_process(method)
            with second.environ():
                check_new_process("forkserver")
            first.program("solver")
            check_new_process("forkserver")
    check_new_process("forkserver")
    assert not take()
    """)


@produces("stale-worker", "worker-without-instance")
@avoids("stale-worker", "worker-without-instance")
def test_reused_workers_are_reported_when_they_get_a_task(run):
    run("""
    from multiprocessing.pool import ThreadPool
    from pytest_flux.instance import process_pools
    process_pools.SYSTEM_URI = "local:///no/system/instance"
    fork = get_context("fork")
    # The script does not enter an instance that another thread starts.
    with ThreadPool(1) as starter:
        second = starter.apply(start, kwds={"broker": "embedded"})
    with fork.Pool(1) as early, ThreadPool(1) as threads:
        with start(broker="embedded") as first:
            uri, executor = first.uri, ProcessPoolExecutor(1, get_context("spawn"))
            for view in (first, first.owner):
                with view.environ():
                    executor.submit(int).result()
            with second.environ():
                threads.apply(int)
                assert not take()
                executor.submit(int).result()
                assert take() == {("stale-worker", f"their jobs would go to another instance ({uri})")}
                early.map(abs, [1])
                assert take() == {("worker-without-instance", "they cannot find the instance")}
            first.program("solver")
            with first.environ():
                executor.submit(int).result()
                assert take() == {("stale-worker", "they would miss it")}
        executor.submit(int).result()
        assert not take()
        with second.environ():
            executor.submit(int).result()
        assert "has stopped" in take().pop()[1]
        os.environ["FLUX_URI"] = "ssh://localhost/enclosing/local-0"
        with fork.Pool(1) as enclosed, second.environ():
            enclosed.apply(int)
        assert "another instance (ssh://localhost/enclosing/local-0)" in take().pop()[1]
    """)


@pytest.mark.skipif(find_spec("joblib") is None, reason="joblib is not installed")
def test_the_remedy_for_joblib_works(run):
    run("""
    def uri_of_worker():
        return joblib.Parallel(2)([joblib.delayed(os.getenv)("FLUX_URI")])[0]

    with start(broker="embedded") as first, first.environ():
        import joblib
        assert (uri_of_worker(), found) == (first.uri, [])
    with start(broker="embedded") as second, second.environ():
        assert uri_of_worker() != second.uri
        eval(next(word for word in found[0].remedy.split() if word.startswith("joblib.")))
        assert take()
        assert (uri_of_worker(), found) == (second.uri, [])
    """)


PRELOADING = """
import multiprocessing, os, pytest_flux
context = multiprocessing.get_context("forkserver")
context.set_forkserver_preload(["library"])
with pytest_flux.start(broker="embedded") as flux, flux.environ(), context.Pool(1) as pool:
    assert pool.apply(os.getenv, ["LIBRARY_THREADS"]) == "1"
"""


def test_workers_keep_a_variable_that_a_preloaded_module_has_set(tmp_path):
    (tmp_path / "library.py").write_text("import os; os.environ['LIBRARY_THREADS'] = '1'")
    subprocess.run([sys.executable, "-c", PRELOADING], cwd=tmp_path, check=True, timeout=100)


def test_a_mock_of_multiprocessing_gets_the_arguments_of_the_call():
    with pytest_flux.start(broker="embedded") as flux:
        with mock.patch("multiprocessing.process.BaseProcess.start") as start, flux.environ():
            multiprocessing.Process().start()
        start.assert_called_once_with()


def test_a_patch_of_a_pool_outlasts_environ(monkeypatch):
    # Record the original now: inside the block, monkeypatch would save our wrapper.
    monkeypatch.setattr(multiprocessing.pool.Pool, "imap", multiprocessing.pool.Pool.imap)
    with pytest_flux.start(broker="embedded") as flux, flux.environ():
        monkeypatch.setattr(multiprocessing.pool.Pool, "imap", mock.sentinel.imap)
    assert multiprocessing.pool.Pool.imap is mock.sentinel.imap
