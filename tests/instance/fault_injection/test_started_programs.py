"""Audit hooks cannot be removed, so they still run while Python exits."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, sys
{install}

class Cleanup:
    def __del__(self, remove=os.remove):
        remove("file")

# Python sets the globals of the modules that are still in use to None, and those of sys last.
sys.in_use, sys.cleanup = list(sys.modules.values()), Cleanup()
"""
HOOKS = {
    "conditions": "from pytest_flux.instance.fault_injection.started_programs import *; count_started_programs()",
    "clock": "from pytest_flux.clock.patching import file_patches as it; sys.addaudithook(it.note_file_change)",
    "sandbox": "from pytest_flux.sandbox import link_guard as it; it._Guard()._install()",
}


@pytest.mark.slow
@pytest.mark.parametrize("hook", HOOKS)
def test_a_file_can_be_removed_at_exit(hook, tmp_path):
    (tmp_path / "file").touch()
    command = [sys.executable, "-c", PROGRAM.format(install=HOOKS[hook])]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (done.stderr, (tmp_path / "file").exists()) == ("", False)
