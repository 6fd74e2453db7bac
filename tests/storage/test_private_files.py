"""New dumps and databases contain the environments of jobs, so only their owner can read them."""

import os
import stat
import subprocess
import sys

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def flux_start(engine, directory, *words):
    command = [sys.executable, "-m", "pytest_flux", f"--broker={engine}", *words]
    subprocess.run(command, cwd=directory, check=True, timeout=90)


@pytest.mark.parametrize("size", [("-s2",), ()], ids=["test mode", "normal mode"])
def test_flux_start(engine, tmp_path, size):
    (tmp_path / "state").mkdir()
    flux_start(engine, tmp_path, *size, "-Sstatedir=state", "-Scontent.dump=dump.tgz", "flux", "run", "touch", "made")
    assert [mode_of(tmp_path / name) for name in ("state/content.sqlite", "dump.tgz", "made")] == [
        0o600,
        0o600,
        0o644,
    ]
    flux_start(engine, tmp_path, *size, "-Sstatedir=state", "-Scontent.restore=dump.tgz", "true")
    assert mode_of(tmp_path / "state/content.sqlite") == 0o600


def test_automatic_dump(engine, tmp_path):
    flux_start(engine, tmp_path, "-s1", "-Scontent.dump=auto", "true")
    assert mode_of(tmp_path / "dump/RESTORE") == 0o600 or mode_of(tmp_path / "dump") == 0o700


def test_start(engine, tmp_path):
    with pytest_flux.start(broker=engine, statedir=tmp_path) as flux:
        flux.dump(tmp_path / "dump.tar")
        assert {mode_of(path) for path in tmp_path.iterdir()} == {0o600}


def test_existing_files_keep_their_mode(engine, tmp_path):
    options = ("-s1", "-Sstatedir=.", "-Scontent.dump=dump.tgz", "true")
    flux_start(engine, tmp_path, *options)
    for path in tmp_path.iterdir():
        path.chmod(0o640)
    flux_start(engine, tmp_path, *options)
    assert {mode_of(path) for path in tmp_path.iterdir()} == {0o640}
