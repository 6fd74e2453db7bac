"""Run a script that starts instances on a small file system."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.embedded.postmortem.instances import EMBEDDED
from tests.launcher.sessions import DEADLINE

MOUNT = ["unshare", "--map-root-user", "--user", "--mount", "sh", "-c"]


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    """A directory, where a small file system can be mounted."""
    if shutil.which("unshare") is None or subprocess.run([*MOUNT, "true"], capture_output=True).returncode:
        pytest.skip("no user namespaces here: `unshare --user --mount` fails")
    (tmp_path / "disk").mkdir()
    return tmp_path / "disk"


def on_small_disk(disk: Path, script: str, megabytes: int = 2) -> subprocess.CompletedProcess[str]:
    """Run a script where ``disk`` is so small, and $START starts an instance."""
    script = script.replace("$START", shlex.join(EMBEDDED.command("-s1")))
    return subprocess.run(
        [*MOUNT, f"mount -t tmpfs -o size={megabytes}m none {disk} && mkdir -m 700 {disk}/state && {script}"],
        env={**EMBEDDED.environ(), "PYTHONPATH": os.getcwd()},
        cwd=disk.parent,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=4 * DEADLINE,
    )
