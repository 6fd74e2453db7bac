"""A test's own Python code cannot change the real files that its sandbox hides or copies."""

import os
import tempfile
from pathlib import Path

import pytest

from pytest_flux.sandbox import existing_files

SUPPORT = """
import os, shutil, subprocess, tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import pytest_flux

SITE = Path(os.environ["SITE"])
DATA = SITE / "run/data"

def refused():
    return pytest.raises(PermissionError, match="the test's own code runs outside the sandbox")
"""


@pytest.fixture
def site(pytester, tmp_path, monkeypatch):
    """A site's directory that contains the project, the home directory and TMPDIR. pytester sets HOME first."""
    for name in ("run/data", "run/spare", "home/.cache/old", "tmp/old", "project/old", "project/results/old"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("real")
    (tmp_path / "project/pytest.ini").touch()
    (tmp_path / "state").mkdir()
    for variable, name in {"SITE": "", "HOME": "home", "TMPDIR": "tmp"}.items():
        monkeypatch.setenv(variable, str(tmp_path / name))
    return tmp_path


@pytest.fixture
def run(site, pytester):
    """Run tests in a new process, in which the directory of our own test is not temporary."""

    def run_module(source):
        (site / "project/test_it.py").write_text(SUPPORT + source)
        return pytester.runpytest_subprocess("--flux-broker=embedded", site / "project")

    return run_module


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
def test_changes_are_refused(run, site):
    source = """
CHANGES = [
    lambda: shutil.rmtree(SITE / "run", ignore_errors=True),
    lambda: DATA.unlink(),
    lambda: DATA.write_text("fake"),
    lambda: DATA.open("a"),
    lambda: DATA.chmod(0),
    lambda: DATA.parent.rename(SITE / "moved"),
    lambda: os.replace(shutil.copy(DATA, SITE / "new"), DATA),
    lambda: ThreadPoolExecutor().submit(os.remove, DATA).result(),
]

@pytest.mark.flux(sandbox=SITE)
def test_before_the_instance():
    with refused():
        DATA.unlink()
    pytest_flux.start().stop()

@pytest.mark.flux(sandbox=SITE)
def test_fixture(flux_instance, tmp_path):
    (tmp_path / "link").symlink_to(DATA)
    for change in [*CHANGES, lambda: (tmp_path / "link").write_text("fake")]:
        with refused():
            change()

def test_copy_in_the_test():
    with pytest_flux.start(sandbox_copy=SITE / "run") as flux, refused():
        flux.path(DATA).unlink()
        DATA.unlink()

def test_hidden_part_of_the_project(flux_instance_factory):
    flux_instance_factory(sandbox=SITE / "project/results")
    with refused():
        shutil.rmtree(SITE / "project/results")

def test_without_a_sandbox():
    (SITE / "run/spare").unlink()
"""
    run(source).assert_outcomes(passed=5)
    assert (site / "run/data").read_text() == "real"


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
def test_other_changes_are_allowed(run, site):
    source = """
@pytest.fixture
def tidy(flux_instance):
    DATA.write_text("prepared")
    yield
    (SITE / "run/spare").unlink()

@pytest.fixture
def late():
    DATA.write_text("late")

@pytest.mark.flux(sandbox=SITE, statedir=SITE / "state")
def test_it(tidy, request, flux_instance):
    request.getfixturevalue("late")
    os.makedirs(SITE / "run", exist_ok=True)
    with pytest.raises(FileExistsError):
        DATA.open("x")
    tempfile.NamedTemporaryFile(dir=SITE).close()
    subprocess.run(["mkdir", SITE / "new"], check=True)
    Path(shutil.copy2(DATA, SITE / "new")).write_text("own")
    shutil.rmtree(SITE / "new")
    os.utime(SITE / "state")
    for name in ("home/.cache/old", "tmp/old", "project/old"):
        (SITE / name).unlink()
"""
    run(source).assert_outcomes(passed=1)
    assert {path.name: path.read_text() for path in (site / "run").iterdir()} == {"data": "late"}


def test_a_new_file_stays_new_without_birth_times(monkeypatch):
    monkeypatch.setattr(existing_files, "birth_time", lambda path: os.stat(path).st_mtime_ns)
    monkeypatch.setattr(existing_files, "_temporary_directories", list)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name).resolve()
        files = existing_files.ExistingFiles(1, lambda: True)
        files.add([name], [], [])
        for each in ("old", "new"):
            (directory / each).touch()
        files.check_change("os.utime", str(directory / "new"))
        for each in ("old", "new"):
            os.utime(directory / each, (0, 0))
        files.check_change("os.chmod", str(directory / "new"))
        with pytest.raises(PermissionError, match=r"would change the real .*/old;"):
            files.check_change("os.chmod", str(directory / "old"))
