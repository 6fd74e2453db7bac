"""Attach to an instance through a real sshd: on loopback, with throwaway keys, and without any user's ssh files."""

import os
import shlex
import shutil
import socket
import subprocess

import pytest

import pytest_flux

pytestmark = pytest.mark.slow

SERVER = """
ListenAddress 127.0.0.1:{port}
HostKey {directory}/host
AuthorizedKeysFile {directory}/user.pub
AuthenticationMethods publickey
PidFile none
StrictModes no
PermitUserRC no
SetEnv PATH={directory}/login HOME={directory}
"""

CLIENT = """
BatchMode yes
IdentitiesOnly yes
IdentityAgent none
IdentityFile {directory}/user
GlobalKnownHostsFile /dev/null
UserKnownHostsFile {directory}/known_hosts
"""

SUITE = """
def test(flux_instance):
    assert flux_instance.uri.startswith("ssh://")
    assert flux_instance.run("flux run echo hello", check=True).stdout == "hello\\n"
    assert flux_instance.submit("flux getattr size").output().stdout == b"1\\n"
"""


@pytest.fixture
def sshd(tmp_path, monkeypatch):
    """Start the server, point FLUX_SSH at a client that trusts only it, and yield the port."""
    server = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
    if server is None or shutil.which("ssh") is None:
        pytest.skip("OpenSSH is not installed")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    for name in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / name], check=True)
    (tmp_path / "known_hosts").write_text(f"[127.0.0.1]:{port} {(tmp_path / 'host.pub').read_text()}")
    (tmp_path / "server").write_text(SERVER.format(directory=tmp_path, port=port))
    (tmp_path / "client").write_text(CLIENT.format(directory=tmp_path))
    (tmp_path / "login").mkdir()
    (tmp_path / "login" / "env").symlink_to(shutil.which("env"))
    (tmp_path / "ssh").write_text(f'#!/bin/sh\nexec ssh -F {shlex.quote(str(tmp_path))}/client "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("FLUX_SSH", str(tmp_path / "ssh"))
    with subprocess.Popen(
        [server, "-D", "-e", "-f", tmp_path / "server"], stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            line = process.stderr.readline()
            if "privilege separation" in line:
                pytest.skip(f"sshd: {line.strip()}")
            assert "listening" in line
            yield port
        finally:
            process.terminate()


def test_attach_without_flux_on_the_path_of_the_login(engine, sshd, pytester, request):
    login = [os.environ["FLUX_SSH"], "-p", str(sshd), "127.0.0.1"]
    assert subprocess.run([*login, "env flux version"], stdin=subprocess.DEVNULL).returncode == 127
    pytester.makepyfile(SUITE)
    with pytest_flux.start(broker=engine) as flux:
        request.getfixturevalue("no_flux_on_path")
        uri = flux.uri.replace("local://", f"ssh://127.0.0.1:{sshd}")
        pytester.runpytest_subprocess(f"--flux-uri={uri}").assert_outcomes(passed=1)
