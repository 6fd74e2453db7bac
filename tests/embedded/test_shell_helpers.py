"""Our shell scripts take neither their helpers nor Python from PATH, where a test may have put stand-ins."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from pytest_flux.launcher.engine import EMBEDDED_BROKER


@pytest.mark.parametrize(
    "command",
    [
        "clock/date",
        "clock/find .",
        "clock/stat .",
        "clock/touch new",
        "fake-node/hostname",
        "flux version",
        "flux-broker --help",
    ],
)
def test_a_script_calls_no_stand_in(tmp_path, command):
    script, *arguments = command.split()
    link, stand_ins = tmp_path / "links" / Path(script).name, tmp_path / "stand-ins"
    link.parent.mkdir()
    link.symlink_to(Path(EMBEDDED_BROKER).parent / script)
    stand_ins.mkdir()
    for name in ("dirname", "readlink", "uname"):
        (stand_ins / name).write_text("#!/bin/sh\necho called stand-in >&2\n")
        (stand_ins / name).chmod(0o755)
    environ = {"PATH": f"{stand_ins}:{os.environ['PATH']}", "PYTEST_FLUX_PYTHON": sys.executable}
    done = subprocess.run([link, *arguments], env=environ, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (done.returncode, "called stand-in" in done.stderr) == (0, False), done.stderr


def fake_program(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text('#!/bin/sh\necho "$0" >&2\nexit 3\n')
    path.chmod(0o755)
    return path


def run_copy(library, script, path, **variables):
    """Run a script of a package in ``library`` without PYTEST_FLUX_PYTHON. Return its error output."""
    libexec = shutil.copytree(Path(EMBEDDED_BROKER).parent, library / "pytest_flux/embedded/libexec")
    environ = {"PATH": f"{(libexec / script).parent}:{path}:{os.defpath}", **variables}
    return subprocess.run([libexec / script, "1"], env=environ, capture_output=True, text=True, timeout=60).stderr


@pytest.mark.parametrize("script", ["flux", "flux-job", "remote/flux", "clock/sleep", "clock/timeout", "ssh/ssh"])
def test_an_installed_script_finds_its_own_python(tmp_path, script):
    python = fake_program(tmp_path / "my venv/bin/python3.99")
    other = fake_program(tmp_path / "path/python3")
    assert run_copy(tmp_path / "my venv/lib/python3.99/site-packages", script, other.parent) == f"{python}\n"


@pytest.mark.parametrize(
    ("script", "variable"),
    [
        ("clock/sleep", "PYTEST_FLUX_CLOCK"),
        ("clock/timeout", "PYTEST_FLUX_CLOCK"),
        ("ssh/ssh", "PYTEST_FLUX_MODELLED_HOSTS"),
    ],
)
def test_without_python_a_wrapper_runs_the_real_command_only_if_it_has_no_work(tmp_path, script, variable):
    real = fake_program(tmp_path / "path" / Path(script).name)
    fake_program(tmp_path / "path/python3")
    assert run_copy(tmp_path / "one", script, real.parent) == f"{real}\n"
    assert "keep PYTEST_FLUX_PYTHON" in run_copy(tmp_path / "two", script, real.parent, **{variable: "set"})
