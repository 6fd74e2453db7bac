"""Without the bindings, `flux python` says how to install them if, and only if, ``import flux`` ends the program."""

import os
import subprocess
import sys

import pytest

from pytest_flux.environment.bindings_remedy import install_command

pytestmark = pytest.mark.slow

FLUX_PYTHON = """
import sys
from pytest_flux.embedded.commands.programs.env import become_python, python_path
python_path.find_library = lambda *_: None
become_python(sys.argv[1:])
"""
HIDE = "import sys; sys.modules['flux'] = None\n"


def run(source, *options, **variables):
    command = [sys.executable, "-c", FLUX_PYTHON, *options, "-c", HIDE + source]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    ("source", "code", "is_named"),
    [("import flux", 1, True), ("import absent", 1, False), ("try: import flux\nexcept ImportError: pass", 0, False)],
)
def test_only_a_fatal_import_names_the_remedy(source, code, is_named):
    done = run(source)
    assert (done.returncode, f"needs the bindings: {install_command()}" in done.stderr) == (code, is_named)


def test_the_program_sees_no_difference(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("is_own = True")
    source = "import os, sitecustomize; print(sitecustomize.is_own, sys.path, os.environ['PYTHONPATH'])"
    output = run(source, PYTHONPATH=str(tmp_path)).stdout
    assert output.startswith("True ")
    assert "libexec" not in output


@pytest.mark.parametrize("options", [[], ["-S"], ["-uE"], ["-X", "utf8", "-I"]])
def test_no_trace_remains(options):
    source = "import os; print(os.environ['PYTHONPATH'], sys.path, sys.modules)"
    output = run(source, *options).stdout
    assert "'os'" in output
    assert "no-bindings" not in output
    assert "child_environment" not in output


@pytest.mark.parametrize("variables", [{}, {"PYTEST_FLUX_HOSTS_FILE": os.devnull}])
def test_the_program_can_import_the_whole_package(variables):
    done = run("import pytest_flux.environment.child_environment; from pytest_flux import start", **variables)
    assert done.returncode == 0, done.stderr
