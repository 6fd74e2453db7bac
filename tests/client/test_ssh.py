"""What the login shell on another host makes of our command. tests/integration/test_ssh.py uses a real sshd."""

import asyncio
import os
import shutil
import subprocess

import pytest

from pytest_flux.client import Flux
from pytest_flux.client.aio import AsyncFlux
from pytest_flux.client.environment import enter
from pytest_flux.client.ssh import ssh_command


def write_flux(directory):
    directory.mkdir(parents=True)
    (directory / "flux").write_text('#!/bin/sh\nprintf "%s\\n" "$0" "$@" "$LD_LIBRARY_PATH"\n')
    (directory / "flux").chmod(0o755)
    return str(directory / "flux")


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh", "tcsh"])
@pytest.mark.parametrize("place", ["rundir/bin", "login", "local"])
def test_flux_is_found_and_paths_stay_text(shell, place, tmp_path):
    program = shutil.which(shell) or pytest.skip(f"{shell} is not installed")
    root = tmp_path / 'it\'s $HOME; `false` "*" !x'
    flux = write_flux(root / place)
    (root / "login").mkdir(exist_ok=True)
    (root / "login" / "env").symlink_to(shutil.which("env"))
    environ = {"PATH": f"{root}/local", "LD_LIBRARY_PATH": f"{root}/lib"}
    command = ssh_command(f"ssh://me@node:22{root}/rundir/local-0", environ)
    assert command[:4] == ["ssh", "-p", "22", "me@node"]
    login = {"PATH": f"{root}/login", "HOME": str(tmp_path)}
    output = subprocess.check_output([program, "-c", " ".join(command[4:])], env=login, text=True)
    assert output.splitlines() == [flux, "relay", f"{root}/rundir/local-0", f"{root}/lib"]


@pytest.mark.parametrize(
    ("given", "expected"),
    [("~/flux", "env LD_LIBRARY_PATH=/lib ~/flux"), ("module load flux; flux", "module load flux; flux")],
)
def test_the_remote_command_can_be_chosen(given, expected):
    environ = {"FLUX_SSH": "rsh", "FLUX_SSH_RCMD": given, "LD_LIBRARY_PATH": "/lib"}
    assert " ".join(ssh_command("ssh://node/local", environ)) == f"rsh node {expected} relay /local"


REMOTE = {"PATH": "/far/bin", "FLUX_EXEC_PATH": "/far/libexec/flux/cmd", "FLUX_CONNECTOR_PATH": "/far/lib"}


@pytest.mark.usefixtures("no_flux_on_path")
def test_a_machine_without_flux_gets_ours():
    environ = enter({"PATH": os.environ["PATH"]}, "ssh://node.invalid/local", REMOTE)
    assert environ["PATH"].startswith("/far/bin:")
    assert subprocess.check_output(["flux", "job", "id", "f2"], env=environ) == b"1\n"


def test_a_local_flux_keeps_its_own_directories(tmp_path):
    local = {"PATH": os.path.dirname(write_flux(tmp_path / "bin"))}
    assert enter(local, "ssh://node/local", REMOTE) == {**local, "FLUX_URI": "ssh://node/local"}


def test_a_failed_ssh_is_not_blamed_on_the_broker(monkeypatch):
    monkeypatch.setenv("FLUX_SSH", "false")
    for connect in (Flux, lambda uri: asyncio.run(AsyncFlux(uri).open())):
        with pytest.raises(ConnectionResetError, match=r"ssh failed before it reached the broker \(FLUX_SSH=false\)"):
            connect("ssh://localhost/run/local-0")
