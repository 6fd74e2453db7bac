"""`flux proxy` between embedded and real Flux. The real command compares its version with that of the instance."""

import os
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.system.package import OWN_COMMANDS
from tests.conftest import system_version

pytestmark = [pytest.mark.slow, pytest.mark.system_flux]


def size_by_proxy(command, uri):
    environ = {"PATH": os.defpath, "PYTEST_FLUX_PYTHON": sys.executable}
    words = [command, "proxy", uri, command, "getattr", "size"]
    return subprocess.run(words, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=100)


@pytest.mark.parametrize("is_same_release", [True, False])
def test_the_real_proxy_needs_the_declared_release(system_flux, is_same_release):
    version = system_version().partition("-")[0] if is_same_release else "0.70.0"
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": version}}) as flux:
        done = size_by_proxy(system_flux, flux.uri)
    assert (done.stdout == "1\n", "--force" not in done.stderr) == (is_same_release, is_same_release)


def test_our_proxy_reaches_any_release(system_flux):
    with pytest_flux.start(broker=system_flux) as flux:
        assert size_by_proxy(f"{OWN_COMMANDS}/flux", flux.uri).stdout == "1\n"
