"""Our shell scripts do not take their helpers from PATH, where a test may have put stand-ins."""

import os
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
