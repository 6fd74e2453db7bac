"""A TMPDIR that flux-core would take for a pattern, as in the array jobs of Torque."""

import os
import subprocess
import sys

import pytest

from pytest_flux.environment.temporary_rundir import temporary_parent
from pytest_flux.system import optional_features

TEST = """
import pytest

@pytest.mark.flux(personality="system")
def test_configuration(flux_instance):
    assert "bootstrap" in flux_instance.run("flux config get").stdout

def test_stand_in(flux_instance):
    flux_instance.program("uname", stdout="stand-in")
    assert flux_instance.run("PATH=/usr/bin:/bin:$PATH; flux run uname").stdout == "stand-in"
"""


@pytest.mark.parametrize(("name", "is_used"), [("7[3]", False), ("a\\b", False), ("a]b", True), ("a*b", True)])
@pytest.mark.parametrize("is_noexec", [False, True])
def test_the_parent_of_run_directories(monkeypatch, name, is_used, is_noexec):
    monkeypatch.setattr(optional_features, "forbids_programs", lambda _: is_noexec)
    assert temporary_parent({"TMPDIR": f"/scratch/{name}"}) == (
        f"/scratch/{name}" if is_used or is_noexec else "/tmp"
    )


@pytest.mark.slow
def test_brokers_find_our_files(engine, short_path, tmp_path):
    if optional_features.forbids_programs("/tmp"):
        pytest.skip("/tmp is mounted noexec, so it cannot replace TMPDIR")
    (short_path / "7[3]").mkdir()
    (tmp_path / "test_it.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", f"--flux-broker={engine}", "test_it.py"]
    environ = {**os.environ, "TMPDIR": f"{short_path}/7[3]"}
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout
