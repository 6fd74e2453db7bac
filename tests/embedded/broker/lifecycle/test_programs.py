"""Programs that a broker runs by itself."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pytest_flux.embedded.broker.lifecycle.runat import extra_scripts

WAIT = 60


def script(path: Path, body: str, mode: int = 0o755) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(mode)


def start(tmp_path: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", "-s1", "echo", "rc2"]
    environ = {**os.environ, "FLUX_RC_EXTRA": f"{tmp_path}/none:{tmp_path}/a:{tmp_path}/b"}
    return subprocess.run(command, env=environ, capture_output=True, text=True, timeout=WAIT, check=False)


def test_rc_extra_scripts_run_in_order_of_directory_then_name(tmp_path: Path) -> None:
    notes = tmp_path / "notes"
    for name in ("b/rc1.d/1", "a/rc1.d/2", "a/rc1.d/1", "a/rc3.d/1"):
        script(tmp_path / name, f"echo {name} >>{notes}; flux getattr rank >/dev/null")
    script(tmp_path / "a/rc1.d/README", "exit 1", mode=0o644)
    assert extra_scripts("rc1", {"FLUX_RC_EXTRA": f"{tmp_path}/a:"}) == [f"{tmp_path}/a/rc1.d/{n}" for n in (1, 2)]
    assert extra_scripts("rc1", {}) == []
    done = start(tmp_path)
    assert (done.returncode, done.stdout) == (0, "rc2\n")
    assert notes.read_text().split() == ["a/rc1.d/1", "a/rc1.d/2", "b/rc1.d/1", "a/rc3.d/1"]


@pytest.mark.slow
def test_a_failing_rc1_script_skips_rc2_and_sets_the_exit_code(tmp_path: Path) -> None:
    script(tmp_path / "a/rc1.d/1", "echo sorry >&2; exit 3")
    done = start(tmp_path)
    assert (done.returncode, done.stdout) == (3, "")
    assert "rc1.0: sorry\n" in done.stderr


@pytest.mark.slow
def test_crontabs_do_not_need_the_shell_of_the_user(tmp_path: Path) -> None:
    """Crontabs are loaded even if ``$SHELL`` is unusable: it could be tcsh, which has a different syntax."""
    script(tmp_path / "shell", "exit 1")
    (tmp_path / "cron").mkdir()
    (tmp_path / "cron/tab").write_text("0 0 1 1 * echo new year\n")
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", "-s1"]
    command += [f"-Scron.directory={tmp_path}/cron", "flux", "cron", "list"]
    environ = {**os.environ, "SHELL": f"{tmp_path}/shell"}
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=WAIT, check=False)
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 2)
