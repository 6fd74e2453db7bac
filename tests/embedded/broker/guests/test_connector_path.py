"""Tools take FLUX_CONNECTOR_PATH for a sign of an allocation, because a login shell lacks it."""

import os

import pytest

import pytest_flux

NAME = "FLUX_CONNECTOR_PATH"


def test_only_jobs_have_the_variable(monkeypatch):
    monkeypatch.setenv(NAME, "/of/an/enclosing/instance")
    with pytest_flux.start(broker="embedded", role="guest") as flux:
        assert NAME not in flux.env
        assert {"FLUX_START_URI", "FLUX_LOCAL_CONNECTOR_RETRY_COUNT"} <= flux.env.keys()
        with flux.environ():
            assert NAME not in os.environ
        assert flux.submit(["printenv", NAME]).output().stdout.decode().strip() == flux.owner.env[NAME]
    assert os.environ[NAME] == "/of/an/enclosing/instance"


@pytest.mark.slow
def test_the_flux_command_sets_the_variable():
    with pytest_flux.start(broker="embedded", role="guest") as flux:
        for command in ("env", "run", "alloc -n1"):
            flux.run(f"flux {command} printenv {NAME}", check=True)
