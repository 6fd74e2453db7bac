"""Run directories and TMPDIRs that leave little or no room for the names of sockets."""

import errno
import os
import stat
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

import pytest_flux
from pytest_flux.environment.site_environ import HOSTS_FILE, RUNDIR_PREFIX
from pytest_flux.environment.temporary_rundir import MAX_RUNDIR, make_temporary_directory, temporary_parent
from pytest_flux.plugin.features import sweep
from pytest_flux.protocol import changes
from pytest_flux.reactor.listener import listen

FLUX_START = (sys.executable, "-m", "pytest_flux.launcher.flux_start")
KILL_NESTED = "id=$(flux alloc --bg -N1) && flux job kill -s KILL $id && flux job wait-event -q $id clean"


@pytest.fixture
def rundir(directory_of_length):
    """A long run directory with a file of the user, which must survive."""
    path = directory_of_length(200)
    (path / "results").write_text("precious")
    yield path
    assert (path / "results").read_text() == "precious"


def link_parent(uri):
    return Path(uri.removeprefix("local://")).parent.parent


@pytest.mark.since(changes.TEMPORARY_STATEDIR)
def test_a_long_rundir_contains_the_sockets(engine, rundir):
    with pytest_flux.start(broker=engine, size=2, rundir=rundir) as flux:
        assert flux.rundir == str(rundir)
        assert (rundir / "local-1").is_socket()
        private = link_parent(flux.uri)
        assert stat.S_IMODE(private.stat().st_mode) == 0o700
        with pytest.raises(pytest_flux.InstanceError, match=f"{rundir}: another instance is running"):
            pytest_flux.start(broker=engine, rundir=rundir)
        flux.submit(["true"], nodes=2).check()
    assert not private.exists()
    assert os.listdir(rundir) == ["results"]


def test_a_long_rundir_is_cleaned_after_its_link_has_gone(rundir):
    with pytest_flux.start(broker="embedded", rundir=rundir) as flux:
        flux.program("solver")
        private = link_parent(flux.uri)
        flux.run("flux shutdown")
        flux.lifecycle.await_stop()
        assert not private.exists()
        assert flux.rundir == str(rundir)
        flux.kill()
    assert os.listdir(rundir) == ["results"]


@pytest.mark.parametrize("excess", [0, 1])
def test_only_a_path_that_is_too_long_gets_a_link(directory_of_length, excess):
    path = directory_of_length(MAX_RUNDIR + excess)
    path.rmdir()
    with pytest_flux.start(broker="embedded", rundir=path) as flux:
        assert (flux.uri == f"local://{path}/local-0") == (not excess)
    assert not path.exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"role": "guest", "pedantic": True, "conf": {"fake-resources": {"nnodes": 2}}},
        {"clock": "auto"},
        pytest.param({"sandbox": True}, marks=pytest.mark.needs("bubblewrap")),
    ],
    ids=lambda settings: next(iter(settings)),
)
def test_features_in_a_long_rundir(rundir, directory_of_length, monkeypatch, settings):
    # The longest TMPDIR that holds the link. Nested instances fit only beside the link.
    tmpdir = directory_of_length(MAX_RUNDIR - len(f"/flux-XXXXXX/{RUNDIR_PREFIX}XXXXXX"))
    monkeypatch.setenv("TMPDIR", str(tmpdir))
    with pytest_flux.start(broker="embedded", rundir=rundir, **settings) as flux:
        solver = flux.program("solver")
        flux.run("flux batch -N1 --wrap flux run solver", cwd=rundir, check=True)
        flux.jobs[0].check()
        assert len(solver.calls) == 1
        subprocess.run([*FLUX_START, f"--attach={flux.uri}", "flux", "getattr", "size"], check=True, timeout=60)
    assert not os.listdir(tmpdir)


@pytest.mark.slow
@pytest.mark.parametrize(
    "victims", [slice(1), slice(1, 2), slice(2), slice(3)], ids=["front", "supervisor", "both", "all"]
)
def test_sigkill_removes_only_the_link(rundir, victims):
    flux = pytest_flux.start(broker="embedded", rundir=rundir)
    try:
        private, front = link_parent(flux.uri), psutil.Process(flux.lifecycle.pid)
        processes = [front, *front.children(recursive=True)][victims]
        for process in processes:
            process.suspend()
        for process in reversed(processes):
            process.kill()
        deadline = time.monotonic() + 60
        while private.exists():
            assert time.monotonic() < deadline
            time.sleep(0.02)
    finally:
        flux.kill()


def test_the_sweep_knows_the_directory_of_the_link(rundir, short_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(short_path))
    with pytest_flux.start(broker="embedded", rundir=rundir) as flux:
        expected = f"directory {link_parent(flux.uri)}: left alone (in use by process {flux.lifecycle.pid})"
        assert list(sweep._sweep_directory(str(short_path), kept=False)) == [expected]


@pytest.mark.slow
def test_directories_are_kept_in_a_long_parent(pytester, run_pytest, rundir):
    pytester.makepyfile(f"def test(flux_instance): assert flux_instance.rundir.startswith('{rundir}/flux-')")
    run_pytest("--flux-broker=embedded", f"--flux-rundir={rundir}", "--flux-keep=all").assert_outcomes(passed=1)
    assert len(list(rundir.glob("flux-*/state/content.sqlite"))) == 1


def test_a_nested_rundir_fits_into_the_outer_one_with_any_tmpdir(directory_of_length):
    for length in range(30, 120):
        environ = {"TMPDIR": str(directory_of_length(length))}
        outer = make_temporary_directory(temporary_parent(environ))
        parent = temporary_parent({**environ, HOSTS_FILE: "", "FLUX_JOB_TMPDIR": f"{outer}/jobtmp-0-f1"})
        os.rmdir(outer)
        assert parent == outer


@pytest.mark.slow
@pytest.mark.parametrize("length", [73, 110])
def test_nested_instances_and_proxies_with_a_long_tmpdir(directory_of_length, monkeypatch, length):
    tmpdir = directory_of_length(length)
    monkeypatch.setenv("TMPDIR", str(tmpdir))
    script = f"flux proxy $FLUX_URI true && {KILL_NESTED}"
    subprocess.run([*FLUX_START, "--broker=embedded", "sh", "-c", script], check=True, timeout=120)
    assert not os.listdir(tmpdir)


def test_the_error_for_a_long_socket_path(rundir):
    with pytest.raises(OSError, match=f"202 bytes is too long for a UNIX socket.*{rundir}/s") as caught:
        listen(f"{rundir}/s")
    assert caught.value.errno == errno.ENAMETOOLONG
