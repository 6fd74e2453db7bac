"""In an imitation of Windows, Flux tests skip and all others run."""

import sys

MAIN = """
import os, select, signal, socket, sys
import pdb, pytest, unittest.mock

sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "posix", "pwd", "grp", "resource", "termios"]))
del os.uname, os.fork, os.getuid, os.posix_spawn, select.poll, signal.SIGKILL, socket.AF_UNIX
sys.exit(pytest.main(["-s", "-rs", "-Werror", "--strict-markers", "-p", "flux", "--flux-size=2", "--flux-bindings"]))
"""

CONFTEST = """
import pytest, pytest_flux
from pytest_flux import FluxInstance, faults

four = pytest_flux.flux_instance(size=4, scope="module")

@pytest.fixture(scope="session")
def wide(flux_instance_factory) -> FluxInstance | None:
    return flux_instance_factory(2)

def pytest_flux_instance_started(instance): ...
"""

SUITE = """
import pytest, pytest_flux
from pytest_flux.faults import drain

def test_unrelated(): assert pytest_flux.__version__
def test_failing(): assert 1 == 2

@pytest_flux.mark(size=2)
@pytest.mark.flux_faults(drain(rank=1, at="3m"))
def test_marked(flux_instance): ...
def test_custom(four): ...
def test_wide(wide): ...
def test_late(request): request.getfixturevalue("flux_executor")

def test_start():
    with pytest.raises(pytest_flux.InstanceError):
        pytest_flux.start()
"""


def test_only_flux_tests_skip(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_it=SUITE, test_star="from pytest_flux.faults import *")
    result = pytester.run(sys.executable, "-c", MAIN)
    result.assert_outcomes(passed=1, failed=1, skipped=6)
    result.stdout.fnmatch_lines(["SKIPPED * Flux needs Linux, and this platform is win32"])
