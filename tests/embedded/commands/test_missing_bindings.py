"""Without the bindings, `flux python` names their extra if, and only if, ``import flux`` ends the program."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

FLUX_PYTHON = """
import sys
from pytest_flux.embedded.commands.programs.env import become_python, python_path
python_path.own_package = python_path.find_files = lambda *_: None
become_python(["-c", sys.argv[1]])
"""
HIDE = "import sys; sys.modules['flux'] = None\n"


def run(source, **variables):
    command = [sys.executable, "-c", FLUX_PYTHON, HIDE + source]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    ("source", "code", "is_named"),
    [("import flux", 1, True), ("import absent", 1, False), ("try: import flux\nexcept ImportError: pass", 0, False)],
)
def test_only_a_fatal_import_names_the_extra(source, code, is_named):
    done = run(source)
    assert (done.returncode, "pytest-flux[bindings]" in done.stderr) == (code, is_named)


def test_the_program_sees_no_difference(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("is_own = True")
    source = "import os, sitecustomize; print(sitecustomize.is_own, sys.path, os.environ['PYTHONPATH'])"
    output = run(source, PYTHONPATH=str(tmp_path)).stdout
    assert output.startswith("True ")
    assert "libexec" not in output
