"""Debuggers and profilers around the embedded broker."""

import os
import shutil
import subprocess
import sys

import pytest

from pytest_flux.launcher.engine import EMBEDDED_BROKER, find_engine


def test_only_wrappers_that_run_scripts_get_the_script(tmp_path):
    scripts = {"script": "#!/bin/sh\n", "libtool": "#!/bin/sh\n", "debug": '#!/bin/sh\nexec gdb --args "$@"'}
    scripts["valgrind"] = '#!/bin/sh -e\nexec $0.bin "$@"'
    for name, text in scripts.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    command = find_engine("embedded", {}).command
    for wrap in [], ["env", sys.executable, "-m", "pdb"], [f"{tmp_path}/script"], ["sh", "-x"]:
        assert command(wrap) == [*wrap, EMBEDDED_BROKER]
    for wrap in ["env"], [f"{tmp_path}/debug"], [f"{tmp_path}/libtool", "e", "gdb"], [f"{tmp_path}/valgrind", "-q"]:
        assert command(wrap) == [*wrap, sys.executable, EMBEDDED_BROKER]


@pytest.mark.slow
@pytest.mark.parametrize("mode", [[], ["-s1"]], ids=str)
@pytest.mark.parametrize("wrap", ["gdb,-q,-batch,-ex,run,--args", "PYTHON,-m,pdb,-c,continue"])
def test_debuggers(wrap, mode):
    wrap = wrap.replace("PYTHON", sys.executable)
    if not shutil.which(wrap.partition(",")[0]):
        pytest.skip("needs gdb")
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", f"--wrap={wrap}", *mode]
    environ = {**os.environ, "DEBUGINFOD_URLS": ""}
    done = subprocess.run(
        [*command, "echo", "reached"], input="", env=environ, capture_output=True, text=True, timeout=60
    )
    assert "reached" in done.stdout.splitlines(), done.stderr
