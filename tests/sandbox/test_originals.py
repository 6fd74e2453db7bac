"""Stand-ins cannot change the directories that a sandbox replaces."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

import pytest_flux

pytestmark = pytest.mark.needs("bubblewrap")


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project").mkdir()
    (tmp_path / "project/result").write_text("original")
    yield tmp_path / "project"
    assert {path.name: path.read_text() for path in (tmp_path / "project").iterdir()} == {"result": "original"}


@pytest.fixture
def flux(project):
    with pytest_flux.start(sandbox_copy=project) as flux:
        yield flux


CHANGES = {
    "write": lambda call: Path(call.cwd, "result").write_text("fake"),
    "create": lambda call: Path(call.cwd, "new/deep").mkdir(parents=True),
    "rename": lambda call: os.rename(f"{call.cwd}/result", f"{call.cwd}/old"),
    "rmtree": lambda call: shutil.rmtree(call.cwd, ignore_errors=True),
    "subprocess": lambda call: subprocess.call(["rm", "result"], cwd=call.cwd),
}


@pytest.mark.parametrize(
    "change", [pytest.param(name, marks=[pytest.mark.slow] * (name != "write")) for name in CHANGES]
)
def test_a_function_cannot_change_an_original(flux, project, change):
    solver = flux.program("solver", CHANGES[change])
    assert flux.submit(["solver"], cwd=project).wait().returncode == 126
    with pytest.raises(PermissionError, match=r"outside the sandbox.*flux_instance\.path"):
        solver.check()


@pytest.mark.slow
def test_a_keywords_function_cannot_change_a_hidden_directory(project):
    with pytest_flux.start(sandbox=project) as flux:
        solver = flux.program("solver", status=CHANGES["write"])
        assert flux.run(["solver"], cwd=project).returncode == 126
        with pytest.raises(PermissionError, match="outside the sandbox"):
            solver.check()


def test_a_function_may_read_originals_and_write_elsewhere(flux, project, tmp_path):
    def solve(call):
        with tempfile.TemporaryDirectory() as directory:
            shutil.copy(Path(call.cwd, "result"), directory)
            shutil.copy(Path(directory, "result"), flux.path(Path(call.cwd, "new")))
        subprocess.run(["touch", "more"], cwd=flux.path(call.cwd), check=True)
        (tmp_path / "note").touch()

    flux.program("solver", solve, writes={"result": "fake"})
    assert flux.run("solver && cat new more result", cwd=project).stdout == "originalfake"


@pytest.mark.parametrize("path", ["project/result", pytest.param("link", marks=pytest.mark.slow)])
def test_writes_outside_the_sandbox_cannot_change_an_original(flux, project, tmp_path, path):
    (tmp_path / "link").symlink_to(project / "result")
    solver = flux.program("solver", writes=[{path: "fake"}, {"other": "fake"}])
    assert [subprocess.call(["solver"], cwd=tmp_path, env=flux.env) for _ in range(2)] == [126, 0]
    assert (tmp_path / "other").read_text() == "fake"
    with pytest.raises(PermissionError, match=r"writes= would change the real .*flux_instance\.run"):
        solver.check()
