"""Files that were there before us survive, even in the places that the user has told us to use."""

import os
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.launcher.rundir import prepare_rundir, remove_leftovers
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.launcher.statedir import remove_untold_statedir
from pytest_flux.report import page


@pytest.fixture
def rundir():
    """A directory with a ``bin``, whose path is short enough for sockets."""
    with tempfile.TemporaryDirectory() as directory:
        os.mkdir(f"{directory}/bin")
        yield Path(directory)


def test_only_the_sockets_of_brokers_are_removed(rundir):
    (rundir / "bin" / "flux").symlink_to("/opt/flux")
    prepared = prepare_rundir(LaunchSpec(size=1, rundir=str(rundir)))
    for name in ("startup.sock", "local-db", "start", "local-0", "tbon-0"):
        with socket.socket(socket.AF_UNIX) as server:
            server.bind(str(rundir / name))
    remove_leftovers([prepared])
    assert sorted(os.listdir(rundir)) == ["bin", "local-db", "startup.sock"]


def test_files_in_a_rundir_are_not_overwritten(rundir):
    files = [rundir / "R", rundir / "bin" / "flux"]
    for file in files:
        file.write_text("mine")
    with pytest.raises(pytest_flux.InstanceError, match="bin/flux: File exists"):
        pytest_flux.start(broker="embedded", rundir=rundir, personality="job").stop()
    assert [file.read_text() for file in files] == ["mine", "mine"]


def test_a_report_replaces_no_link_or_pipe(tmp_path):
    (tmp_path / "link").symlink_to("target")
    page.write(str(tmp_path / "link"), {})
    os.mkfifo(tmp_path / "pipe")
    with subprocess.Popen(["timeout", "30", "cmp", "pipe", "target"], cwd=tmp_path) as reader:
        page.write(str(tmp_path / "pipe"), {})
    assert (reader.returncode, (tmp_path / "pipe").is_fifo()) == (0, True)


def test_neither_of_two_possible_statedirs_is_removed(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("pytest_flux.launcher.statedir._others", lambda _: [])
    for name in ("flux-aaaaaa", "flux-bbbbbb"):
        (tmp_path / name).mkdir(0o700)
    remove_untold_statedir(0)
    assert len(os.listdir(tmp_path)) == 2


@pytest.mark.slow
def test_a_passing_run_keeps_the_dump_of_an_earlier_failure(pytester, run_pytest):
    pytester.makepyfile("import os\ndef test(flux_instance): assert os.path.exists('dumps')")
    options = "--flux-broker=embedded", "--flux-dump=failed", "--flux-dump-dir=dumps"
    run_pytest(*options).assert_outcomes(failed=1)
    (dump,) = (pytester.path / "dumps").iterdir()
    before = dump.read_bytes()
    run_pytest(*options).assert_outcomes(passed=1)
    assert [path.read_bytes() for path in dump.parent.iterdir()] == [before]
