"""What the login shell on another host makes of our command. tests/integration/test_ssh.py uses a real sshd."""

import asyncio
import os
import shutil
import subprocess

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.client.aio import AsyncFlux
from pytest_flux.client.environment import enter
from pytest_flux.client.ssh import ssh_command


def write_flux(directory):
    directory.mkdir(parents=True)
    (directory / "flux").write_text('#!/bin/sh\nprintf "%s\\n" "$0" "$@" "$LD_LIBRARY_PATH"\n')
    (directory / "flux").chmod(0o755)
    return str(directory / "flux")


def log_in(command, path, shell="sh"):
    """Run the remote part of a command line as sshd does, and return the lines of its output."""
    program = shutil.which(shell) or pytest.skip(f"{shell} is not installed")
    path.mkdir(parents=True, exist_ok=True)
    (path / "env").symlink_to(shutil.which("env"))
    environ = {"PATH": str(path), "HOME": str(path)}
    return subprocess.check_output([program, "-c", " ".join(command)], env=environ, text=True).splitlines()


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh", "tcsh"])
@pytest.mark.parametrize("place", ["login", "local"])
def test_flux_is_found_and_paths_stay_text(shell, place, tmp_path):
    root = tmp_path / 'it\'s $HOME; `false` "*" !x'
    flux = write_flux(root / place)
    environ = {"PATH": f"{root}/local", "LD_LIBRARY_PATH": f"{root}/lib"}
    command = ssh_command("ssh://me@node:22/run/a+b,c@d%e=f/local-0", environ)
    assert command[:4] == ["ssh", "-p", "22", "me@node"]
    assert log_in(command[4:], root / "login", shell) == [flux, "relay", "/run/a+b,c@d%e=f/local-0", f"{root}/lib"]


@pytest.mark.parametrize(("value", "place"), [(None, "local"), ("0", "local"), ("yes", "local"), ("1", "rundir/bin")])
def test_the_uri_chooses_the_program_only_on_request(value, place, short_path):
    commands = {each: write_flux(short_path / each) for each in ("local", "rundir/bin")}
    environ = {"PATH": f"{short_path}/local"}
    if value is not None:
        environ["FLUX_USE_SSH_RUNDIR_PATH"] = value
    command = ssh_command(f"ssh://node{short_path}/rundir/local-0", environ)
    assert log_in(command[2:], short_path / "login")[0] == commands[place]


@pytest.mark.parametrize(
    "address",
    ["-oa=b/s", "-me@node/s", "me@-node/s", "a;b/s", "a b@node/s", "me:secret@node/s", "nöde/s", "node:x/s", "node/"],
)
def test_invalid_addresses(address):
    with pytest.raises(ValueError, match=r"expected ssh://\[USER@\]HOST"):
        ssh_command(f"ssh://{address}", {})


@pytest.mark.parametrize("character", [*" ;&|<>$`'\"\\*?#~:!\n", "\udcc6", os.fsdecode("é".encode())], ids=ascii)
def test_invalid_paths(character):
    with pytest.raises(ValueError, match="the path may contain only"):
        ssh_command(f"ssh://node/a{character}b/local-0", {})


def test_paths_with_job_ids_need_no_shell(short_path):
    directory = short_path / os.fsdecode("jobtmp-0-ƒ2".encode())
    flux = write_flux(directory / "bin")
    environ = {"PATH": f"{directory}/bin", "LD_LIBRARY_PATH": f"/lib:{directory}"}
    command = ssh_command(f"ssh://node{directory}/local-0", environ)
    lines = os.fsdecode(subprocess.check_output(command[2:])).splitlines()
    assert lines == [flux, "relay", f"{directory}/local-0", f"/lib:{directory}"]


@pytest.mark.slow
def test_an_instance_is_reached_without_any_flux_on_path(tmp_path, monkeypatch):
    (tmp_path / "ssh").write_text('#!/bin/sh\nshift\nexec /usr/bin/env -i PATH=/usr/bin:/bin /bin/sh -c "$*"\n')
    (tmp_path / "ssh").chmod(0o755)
    with pytest_flux.start(broker="embedded") as flux, monkeypatch.context() as patch:
        patch.setenv("FLUX_SSH", str(tmp_path / "ssh"))
        patch.setenv("PATH", str(tmp_path))
        with Flux(flux.uri.replace("local://", "ssh://node")) as client:
            assert client.getattr("size") == "1"


@pytest.mark.slow
def test_the_memo_of_a_job_does_not_choose_the_program(short_path):
    (short_path / "bin").mkdir()
    for name, text in {"bin/flux": f"touch {short_path}/has-run", "ssh": 'shift; exec /bin/sh -c "$*"'}.items():
        (short_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (short_path / name).chmod(0o755)
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.run("flux submit --wait-event=start sleep inf", check=True).stdout.strip()
        flux.run(["flux", "job", "memo", job, f"uri=ssh://node{short_path}/local-0"], check=True)
        done = flux.run(["env", f"FLUX_SSH={short_path}/ssh", "flux", "proxy", job, "true"])
        flux.cancel_all()
    assert f"flux-relay: {short_path}/local-0: No such file" in done.stderr
    assert not (short_path / "has-run").exists()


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
