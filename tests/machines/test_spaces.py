"""Paths with spaces, such as ``~/My Projects``."""

import os
import subprocess
import sys
import tempfile

import pytest

from pytest_flux.embedded.flux_script import write_flux_script
from pytest_flux.instance.history.shell_errors import parse_shell_error
from pytest_flux.instance.history.summary import _mask_paths


@pytest.mark.parametrize(
    "message",
    [
        "DIR/script: line 9: cd: too many arguments",
        "DIR/script: line 2: cd: DIR/run: No such file or directory",
        "DIR/script: 3: DIR/env.sh: solver: not found",
        "DIR/script: solver: command not found",
        "DIR/script: fork: Cannot allocate memory",
        "DIR/script: bad substitution",
        "DIR/solver: Command not found.",
        "DIR/solver: Permission denied.",
    ],
)
def test_shell_errors_are_read_as_without_spaces(message):
    plain, spaced = (parse_shell_error(message.replace("DIR", each), "csh") for each in ("/a/b_c/d", "/a/b c/d"))
    assert plain is not None
    assert repr(spaced) == repr(plain).replace("b_c", "b c")


def test_a_sentence_that_starts_with_a_path_is_no_shell_error():
    assert parse_shell_error("/opt/solver has skipped /etc/solver.conf: Permission denied.", "csh") is None


def test_snapshots_hide_the_whole_tmpdir(tmp_path, monkeypatch):
    (tmp_path / "my scratch").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", f"{tmp_path}/my scratch")
    assert _mask_paths(f"cwd: {tmp_path}/my scratch/pytest-of-ada/pytest-1/test0/out", None) == "cwd: <tmp>/out"


def test_the_flux_command_keeps_exported_functions(short_path, tmp_path):
    if subprocess.call(["/usr/bin/env", "-S", "true"]):
        pytest.skip("env lacks -S")
    python = short_path / "O'Brien's python"
    python.symlink_to(sys.executable)
    write_flux_script(str(tmp_path), str(python))
    environ = {**os.environ, "BASH_FUNC_module%%": "() { echo loaded; }"}
    assert subprocess.check_output([tmp_path / "bin/flux", "env", "bash", "-c", "module"], env=environ) == b"loaded\n"
