"""`flux-start` and pytest come from different installations of this package, as under tox."""

import os
import shutil
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.environment import python_path

pytestmark = pytest.mark.slow
PACKAGE = os.path.dirname(pytest_flux.__file__)
TEST = """
def test_it(flux_instance):
    flux_instance.program("solver", stdout="stand-in")
    done = flux_instance.run("flux run bash -c solver")
    assert (done.stdout, done.stderr) == ("stand-in", "")
    assert "pytest_flux" not in flux_instance.jobs.summary(full=True)
"""


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    """A directory with a copy of the package."""
    directory = tmp_path_factory.mktemp("other")
    shutil.copytree(PACKAGE, directory / "pytest_flux", symlinks=True)
    return directory


def inside(other, directory, *arguments):
    """Run our Python with these arguments in a pedantic instance of the other installation."""
    start = [sys.executable, "-m", "pytest_flux", "--broker=embedded", "-s1", "--pedantic"]
    command = ["sh", "-c", 'cd "$0" && exec "$@"', directory, sys.executable, *arguments]
    return subprocess.run([*start, *command], cwd=other, capture_output=True, text=True, timeout=100)


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
@pytest.mark.parametrize("option", ["--flux-attach", "--flux-broker=embedded"])
def test_jobs_run(other, tmp_path, option):
    (tmp_path / "test_it.py").write_text(TEST)
    done = inside(other, tmp_path, "-m", "pytest", option, "test_it.py")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "FLUX_SHELL_RC_PATH" not in done.stdout + done.stderr


def test_the_other_broker_is_not_flux_core(other, tmp_path):
    program = "import os, pytest_flux.launcher.engine as e; print(e.find_engine('auto', os.environ).kind)"
    assert inside(other, tmp_path, "-c", program).stdout == "embedded\n"


def test_real_brokers_do_not_get_the_other_bindings(other):
    environ = {"PYTHONPATH": f"{other}/pytest_flux/embedded/bindings/path:/user/bindings/path"}
    python_path.remove_bindings(environ)
    assert environ == {"PYTHONPATH": "/user/bindings/path"}
