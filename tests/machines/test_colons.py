"""Run directories whose paths have a colon, which PATH takes for its separator."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux

FLUX_START = (sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded")
SHOW = "command -v flux && flux getattr rundir && flux run flux version"


@pytest.fixture
def directory(short_path):
    (path := short_path / "12:30").mkdir()
    return path


def run(*arguments, cwd, **environ):
    command = [*FLUX_START, *arguments]
    return subprocess.run(command, cwd=cwd, env=os.environ | environ, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    "options",
    [["-s2", "--rundir=a:b"], ["-s1", "--test-rundir=."], ["-s1"], ["-Srundir=run"], []],
    ids=["rundir", "working directory", "TMPDIR", "attribute", "TMPDIR in normal mode"],
)
def test_our_flux_is_on_path(directory, options):
    done = run(*options, "sh", "-c", SHOW, cwd=directory, TMPDIR=str(directory))
    assert (done.returncode, done.stderr) == (0, "")
    command, rundir, *version = done.stdout.splitlines()
    assert "embedded" in "".join(version)
    assert Path(rundir).resolve().is_relative_to(directory.resolve())
    assert not Path(command).parent.parent.exists()
    # Only the empty directory that -Srundir names is kept.
    assert [path.name for path in directory.rglob("*")] == (["run"] if "-Srundir=run" in options else [])


@pytest.mark.slow
def test_a_nested_instance_finds_flux(directory):
    command = ["flux", "alloc", "-N1", "flux", "run", "flux", "getattr", "instance-level"]
    done = run("-s1", "--test-rundir=.", *command, cwd=directory)
    assert (done.stdout, done.stderr) == ("1\n", "")


def test_the_bindings_can_be_put_on_pythonpath(directory):
    done = run("-s1", "--test-rundir=.", "flux", "config", "builtin", "python_path", cwd=directory)
    assert done.returncode == 0
    assert ":" not in done.stdout


def test_the_link_is_removed_if_the_broker_is_killed(directory):
    script = "command -v flux; kill -9 $(flux getattr broker.pid)"
    done = run("-s1", "sh", "-c", script, cwd=directory, TMPDIR=str(directory))
    assert done.returncode == 137
    assert not Path(done.stdout.strip()).parent.parent.exists()


def test_start_keeps_the_address(directory):
    with pytest_flux.start(broker="embedded", rundir=directory) as flux:
        assert flux.uri == f"local://{directory}/local-0"
        assert flux.run(["sh", "-c", "command -v flux"], check=True).stdout.startswith("/")
        assert "embedded" in flux.run(["flux", "run", "flux", "version"], check=True).stdout


def test_a_stand_in_is_on_path(directory):
    with pytest_flux.start(broker="embedded", rundir=directory) as flux:
        uname = flux.program("uname")
        assert flux.run(["flux", "run", "uname"], check=True).stdout == ""
        assert len(uname.calls) == 1
    assert os.listdir(directory) == []
