"""Directories whose paths have a given length, whatever the TMPDIR of this run."""

from pathlib import Path

import pytest


@pytest.fixture
def directory_of_length(short_path):
    def make(length):
        path = Path(f"{short_path}/".ljust(length, "x"))
        path.mkdir()
        return path

    return make
