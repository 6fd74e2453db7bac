"""Directories whose paths have a given length, whatever the TMPDIR of this run."""

import tempfile
from pathlib import Path

import pytest


@pytest.fixture
def short_path():
    with tempfile.TemporaryDirectory(prefix="m-", dir="/tmp") as path:
        yield Path(path)


@pytest.fixture
def directory_of_length(short_path):
    def make(length):
        path = Path(f"{short_path}/".ljust(length, "x"))
        path.mkdir()
        return path

    return make
