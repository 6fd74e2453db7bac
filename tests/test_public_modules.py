"""The documented submodules are attributes of the package, whatever else has been imported."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize("name", ["bindings.check", "faults.kill"])
def test_submodule_needs_no_import(name):
    subprocess.run([sys.executable, "-c", f"import pytest_flux; pytest_flux.{name}"], check=True, timeout=60)
