"""White space at the end of FLUX_URI, as when a tool exports the output of `flux uri` without stripping it."""

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.environment import site_environ
from pytest_flux.environment.login_node import SYSTEM_URI, instance_uri
from pytest_flux.protocol import changes
from tests.conftest import system_has

pytestmark = pytest.mark.slow


def connects(flux, uri, *variables):
    return flux.run(["env", f"FLUX_URI={uri}", *variables, "flux", "getattr", "size"]).stdout == "1\n"


def test_a_local_uri_may_end_with_blanks(engine):
    with pytest_flux.start(broker=engine) as flux:
        found = {end: connects(flux, flux.uri + end) for end in (" ", " \t ", "\n")}
    assert found == {" ": True, " \t ": True, "\n": False}


def test_a_remote_uri_may_end_with_a_newline_in_older_releases(engine, tmp_path):
    ssh = tmp_path / "ssh"
    ssh.write_text('#!/bin/sh\nshift\nexec /bin/sh -c "$*"\n')
    ssh.chmod(0o755)
    with pytest_flux.start(broker=engine) as flux:
        uri = flux.uri.replace("local://", "ssh://localhost")
        found = {end: connects(flux, uri + end, f"FLUX_SSH={ssh}") for end in (" ", "\n", " \n", "\r\n")}
    is_old = engine != "embedded" and not system_has(changes.SSH_CHARACTERS)
    assert found == {" ": True, "\n": is_old, " \n": is_old, "\r\n": False}


def test_an_older_site_ignores_the_newline(monkeypatch):
    monkeypatch.setenv(site_environ.VERSION, "0.88.0")
    assert instance_uri({"FLUX_URI": "ssh://node/local\n"}) == "ssh://node/local"


def test_a_uri_that_is_given_as_an_argument():
    with pytest_flux.start(broker="embedded") as flux, Flux(f"{flux.uri} ") as client:
        assert client.getattr("size") == "1"


def test_white_space_alone_does_not_select_the_system_instance():
    assert instance_uri({"FLUX_URI": " ", SYSTEM_URI: "local:///system"}) == " "
