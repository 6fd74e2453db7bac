"""A file counts from its creation, or from its last modification where the creation is unknown."""

import os
import subprocess
import sys

import pytest

from pytest_flux.system import birth_time as module
from pytest_flux.system.birth_time import birth_time


@pytest.fixture
def file(tmp_path):
    (tmp_path / "file").touch()
    os.utime(tmp_path / "file", ns=(5, 7))
    (tmp_path / "link").symlink_to("file")
    return str(tmp_path / "file")


@pytest.mark.skipif(sys.platform != "linux", reason="needs GNU stat")
def test_the_time_is_that_of_gnu_stat(file, tmp_path):
    link = str(tmp_path / "link")
    shown = subprocess.check_output(["stat", "-c", "%.9W", file, link], env={"PATH": os.defpath}, text=True)
    of_file, of_link = (int(word.replace(".", "")) for word in shown.split())
    if not of_file:
        pytest.skip("the file system does not record when a file was created")
    assert [birth_time(file), birth_time(link), birth_time(link, follow_symlinks=True)] == [of_file, of_link, of_file]


@pytest.mark.skipif(sys.platform != "linux", reason="os.stat() reports the creation")
@pytest.mark.parametrize("statx", [None, lambda *_: -1, lambda *_: 0], ids=["missing", "forbidden", "not recorded"])
def test_without_a_birth_time_the_modification_counts(file, monkeypatch, statx):
    monkeypatch.setattr(module, "_load_statx", lambda: statx)
    assert birth_time(file) == 7
    os.utime(file, (0, 2**32))
    assert birth_time(file) == os.stat(file).st_ctime_ns


def test_a_missing_file_is_an_error(tmp_path):
    with pytest.raises(FileNotFoundError):
        birth_time(str(tmp_path / "missing"))
