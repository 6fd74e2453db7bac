"""An autouse fixture that simulates an installed Flux in each module that imports it."""

import shlex

import pytest

from pytest_flux.launcher.engine import EMBEDDED_BROKER
from tests.shell import PYTHON


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch):
    """A broker that passes for an installed one."""
    broker = tmp_path / "flux-broker"
    broker.write_text(f'#!/bin/sh\nexec {PYTHON} {shlex.quote(EMBEDDED_BROKER)} "$@"\n')
    broker.chmod(0o755)
    monkeypatch.setenv("FLUX_EXEC_PATH", str(tmp_path))
