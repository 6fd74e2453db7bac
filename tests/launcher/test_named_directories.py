"""A directory that the user has named is never removed with the user's files in it, unless the user asks for that."""

import os
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.launcher import sweeper
from pytest_flux.launcher.directories.rundir import prepare_rundir
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.protocol import changes

WRITE_RESULT = ("flux", "run", "sh", "-c", "echo 42 >new/result")


def flux_start(engine, directory, *words, **variables):
    command = [sys.executable, "-m", "pytest_flux", f"--broker={engine}", *words]
    environ = {**os.environ, **variables}
    return subprocess.run(command, cwd=directory, env=environ, capture_output=True, text=True, timeout=90)


@pytest.mark.slow
@pytest.mark.parametrize("options", [("-s2", "--rundir=new"), ("-Srundir=new",)], ids=["test mode", "normal mode"])
@pytest.mark.since(changes.TEMPORARY_STATEDIR)
def test_new_rundir_keeps_only_the_results(engine, short_path, options):
    done = flux_start(engine, short_path, *options, *WRITE_RESULT)
    assert done.returncode == 0, done.stderr
    assert os.listdir(short_path / "new") == ["result"]


@pytest.mark.slow
def test_new_rundir_is_kept_by_every_release(engine, short_path):
    assert flux_start(engine, short_path, "-Srundir=new", *WRITE_RESULT).returncode == 0
    assert (short_path / "new" / "result").exists()


@pytest.mark.slow
def test_new_rundir_without_results_is_removed(engine, short_path):
    assert flux_start(engine, short_path, "-s2", "--rundir=new", "flux", "run", "true").returncode == 0
    assert os.listdir(short_path) == []


@pytest.mark.slow
@pytest.mark.parametrize("options", [("-s1", "-Sstatedir=new"), ("-o,-Sstatedir=new",)], ids=["-S", "-o"])
def test_new_statedir_is_kept(engine, short_path, options):
    done = flux_start(engine, short_path, *options, *WRITE_RESULT)
    assert done.returncode == 0, done.stderr
    assert {"result", "content.sqlite"} <= set(os.listdir(short_path / "new"))


def test_new_statedir_is_removed_on_request(short_path):
    assert flux_start("embedded", short_path, "-s1", "-Sstatedir=new", "-Sstatedir-cleanup=1", "true").returncode == 0
    assert os.listdir(short_path) == []


@pytest.mark.slow
def test_start_keeps_new_directories(engine, short_path):
    with pytest_flux.start(broker=engine, rundir=short_path / "r", attrs={"statedir": str(short_path / "s")}) as flux:
        flux.submit("touch r/result s/result", cwd=short_path).check()
    assert os.listdir(short_path / "r") == ["result"]
    assert (short_path / "s/result").exists()


@pytest.mark.parametrize("has_result", [False, True])
def test_sweeper_removes_a_new_rundir_only_if_empty(short_path, monkeypatch, has_result):
    path = short_path / "new"
    rundir = prepare_rundir(LaunchSpec(size=1, rundir=str(path), rundir_create=True))
    if has_result:
        (path / "result").touch()
    lines = []
    monkeypatch.setattr(sweeper, "_GRACE_PERIOD", 0)
    monkeypatch.setattr(sweeper.Sweeper, "_send_line", lambda _, line: lines.append(os.fsdecode(line)))
    object.__new__(sweeper.Sweeper).remove(rundir)
    sweeper.main(lines)
    assert path.exists() == has_result


@pytest.mark.parametrize(
    ("options", "kind"),
    [
        ("-s1 --test-rundir=. --test-rundir-cleanup", "working"),
        ("-s1 --test-rundir=.. --test-rundir-cleanup", "working"),
        ("-s1 --noexec --rundir=. --test-rundir-cleanup", "working"),
        ("-s1 --test-rundir=../../home/ --test-rundir-cleanup", "home"),
        ("-s1 --test-rundir=../../link --test-rundir-cleanup", "home"),
        ("-s1 --test-rundir=. -Srundir-cleanup=1", "working"),
        ("-Sstatedir=../../home -Sstatedir-cleanup=1", "home"),
    ],
)
def test_cleanup_of_home_or_working_directory_is_refused(short_path, options, kind):
    home, work = short_path / "home", short_path / "project/work"
    for directory in (home, work):
        directory.mkdir(parents=True)
        (directory / "precious").touch()
    (short_path / "link").symlink_to("home")
    done = flux_start("embedded", work, *options.split(), "true", HOME=str(home))
    assert done.returncode == 1
    assert f"would remove your {kind} directory" in done.stderr
    assert os.listdir(home) == os.listdir(work) == ["precious"]


def test_cleanup_of_the_recovered_state_is_refused(short_path):
    assert flux_start("embedded", short_path, "-s1", "-Sstatedir=state", "true").returncode == 0
    options = ("-s1", "--recovery=state", "--rundir=state", "--test-rundir-cleanup", "true")
    assert "would remove your recovery directory" in flux_start("embedded", short_path, *options).stderr
    assert (short_path / "state/content.sqlite").exists()
