"""The function of a stand-in runs in pytest's directory, but the arguments of a launch refer to the launch's."""

import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    """The directory of a job. Both it and the working directory have a file named `result`."""
    for name in ("project", "scratch"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "result").write_text(name)
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "scratch"


@pytest.fixture
def flux():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def test_program_with_the_arguments_of_the_call(engine, scratch):
    with pytest_flux.start(broker=engine) as flux:
        flux.program("rm", lambda call: subprocess.run(call.argv).returncode)
        flux.submit(["rm", "result"], cwd=scratch).check()
    assert (os.listdir(), os.listdir(scratch)) == (["result"], [])


def test_which_programs_get_the_directory_of_the_launch(flux, scratch):
    found = {}

    def wrapper(call):
        tail = call.argv[2:]
        found["tail"] = subprocess.check_output(tail, text=True)
        found["full path"] = subprocess.check_output([shutil.which("cat"), "result"], text=True)
        found["shell"] = subprocess.check_output(shlex.join(tail), shell=True, text=True)
        found["run"] = flux.run(tail).stdout
        found["own cwd"] = subprocess.check_output(tail, cwd=".", text=True)
        found["other program"] = subprocess.check_output(["head", "result"], text=True)

    flux.program("numactl", wrapper)
    flux.submit(["numactl", "--localalloc", "cat", "result"], cwd=scratch).check()
    assert found == {
        **dict.fromkeys(["tail", "full path", "shell", "run"], "scratch"),
        **dict.fromkeys(["own cwd", "other program"], "project"),
    }


@pytest.mark.needs("bubblewrap")
def test_programs_reach_the_files_of_a_sandbox(scratch):
    with pytest_flux.start(sandbox_copy=scratch) as flux:
        flux.path(scratch / "result").write_text("copy ")
        flux.program(
            "wrapper",
            stdout=lambda call: subprocess.check_output(call.argv[1:], text=True) + flux.run(call.argv[1:]).stdout,
        )
        assert flux.submit(["wrapper", "cat", "result"], cwd=scratch).output().stdout == b"copy copy "


def test_function_cannot_change_the_file_of_an_argument(flux, scratch):
    Path("link").symlink_to("result")
    for argument, change in (
        ("result", lambda call: os.remove(call.argv[1])),
        ("./result", lambda call: os.rename(call.argv[1], "old")),
        ("link", lambda call: os.remove(call.argv[1])),
        ("link", lambda call: open(call.argv[1], "w").close()),
        ("--output=result", lambda call: Path("result").absolute().write_text("")),
        ("new/", lambda call: os.mkdir(call.argv[1])),
        (".", lambda call: shutil.rmtree(call.argv[1], ignore_errors=True)),
    ):
        solver = flux.program("solver", status=change)
        assert subprocess.run(["solver", argument], cwd=scratch, capture_output=True).returncode == 126
        with pytest.raises(PermissionError, match=r"runs in pytest's directory.*use Path\(call\.cwd, "):
            solver.check()
        assert (sorted(os.listdir()), Path("result").read_text()) == (["link", "result"], "project")


def test_changes_that_are_meant(flux, scratch):
    def solver(call):
        Path(call.cwd, call.argv[1]).write_text(Path("result").read_text())
        Path("calls.log").write_text("called")

    flux.program("solver", solver)
    flux.submit(["solver", "result", ".", "../scratch/result"], cwd=scratch).check()
    assert (scratch / "result").read_text() == "project"
    flux.program("rm", lambda call: os.remove(call.argv[1]))
    flux.submit(["rm", "result"]).check()
    assert os.listdir() == ["calls.log"]
