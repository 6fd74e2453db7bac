"""Submitting to a system instance through its own `flux`, which a script stands in for."""

import os
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.client import system_instance
from pytest_flux.environment.login_node import BLOCKED, RETRIES
from pytest_flux.protocol.job_state import FLAG_DEBUG


@pytest.fixture
def flux(tmp_path, monkeypatch):
    """A connection to an instance whose run directory is ``tmp_path``."""
    flux = mock.MagicMock(uri=f"local://{tmp_path}/local")
    flux.__enter__.return_value = flux
    flux.rpc.return_value.get.return_value = {"value": str(tmp_path), "values": {"rundir": str(tmp_path)}}
    monkeypatch.setattr(system_instance, "Connection", lambda *_, **__: flux)
    monkeypatch.setenv("PATH", "/missing")
    return flux


def install(rundir, script):
    (rundir / "bin").mkdir()
    (rundir / "bin/flux").write_text(f"#!/bin/sh\n{script}\n")
    (rundir / "bin/flux").chmod(0o755)


def test_only_a_local_instance_has_its_flux_here(flux, tmp_path):
    assert (system_instance.guest_path(flux), system_instance.is_default(flux)) == (os.environ["PATH"], True)
    install(tmp_path, "")
    assert system_instance.guest_path(flux) == f"{tmp_path}/bin"
    flux.uri = "ssh://host/local"
    assert (system_instance.guest_path(flux), system_instance.is_default(flux)) == (os.environ["PATH"], False)


def test_errors_that_ask_for_a_signature():
    errors = FluxError(1, "only instance owner can use sign-type=none"), FluxError(1, "other"), FluxError(1)
    assert list(map(system_instance.wants_signature, errors)) == [True, False, False]


@pytest.mark.parametrize(
    ("script", "words"),
    [
        (None, "accepts only signed jobs"),
        ("# pytest_flux", "accepts only signed jobs"),
        (
            f'echo "flux-job: $* ${{{RETRIES}-unblocked}}" >&2; exit 1',
            "job submit --urgency=3 --flags=debug unblocked",
        ),
    ],
)
def test_a_submission_fails(flux, tmp_path, monkeypatch, script, words):
    monkeypatch.setenv(RETRIES, BLOCKED)
    if script is not None:
        install(tmp_path, script)
    with pytest.raises(FluxError, match=words):
        system_instance.submit_signed(flux.uri, b"{}", 3, FLAG_DEBUG)
