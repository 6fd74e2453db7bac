"""`flux proxy` and `flux uri`."""

from __future__ import annotations

import errno
import subprocess
import sys

import pytest

from pytest_flux.embedded.commands.flux import main
from tests.client.scripted_broker import ScriptedBroker


@pytest.mark.slow
def test_proxy_reaches_an_instance_that_shuts_down(bed: ScriptedBroker) -> None:
    bed.on("state-machine.wait", errnum=errno.ENOENT)
    command = [sys.executable, "-m", "pytest_flux.embedded.commands.flux", "proxy", bed.uri, "echo", "here"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert "state-machine.wait" in bed.requests
    assert (done.returncode, done.stdout) == (0, "here\n")


@pytest.mark.parametrize(("value", "uri"), [("", "ssh://host/a"), ("t", "local:///a")])
def test_an_empty_variable_converts_no_uri(value, uri, monkeypatch, capsys) -> None:
    monkeypatch.setenv("FLUX_URI_RESOLVE_LOCAL", value)
    assert main(["uri", "ssh://host/a"]) == 0
    assert capsys.readouterr().out == f"{uri}\n"
