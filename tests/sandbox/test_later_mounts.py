"""File systems that are mounted while a sandbox exists."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from pytest_flux.sandbox import SandboxError, later_mounts

MOUNT_AND_DELETE = """
import os, subprocess, sys, pytest_flux

subprocess.run(["mount", "--bind", *sys.argv[1:]], check=True)
subprocess.run("mount --bind --make-shared auto auto".split(), check=True)
with pytest_flux.start(broker="embedded", sandbox=True) as site:
    subprocess.run("mount --bind server auto/group".split(), check=True)
    assert os.listdir("auto/group") == ["result"]
    site.submit("cd auto/group && rm -f result").check()
    assert site.run("cat auto/group/result; rm -f auto/group/result").stdout == "precious"
"""


@pytest.fixture(params=["installed", "old"])
def unshare(request, tmp_path):
    """The path of an unshare. An old one rejects our options, as that of RHEL 8 does."""
    if request.param == "installed":
        return shutil.which("unshare", path=os.defpath)
    (tmp_path / "unshare").write_text("#!/bin/sh\nexit 1")
    (tmp_path / "unshare").chmod(0o700)
    return str(tmp_path / "unshare")


@pytest.mark.needs("bubblewrap")
@pytest.mark.needs("user namespaces")
def test_programs_keep_their_identity_signals_and_variables(unshare, monkeypatch):
    def observe(*command):
        script = "id -u; id -g; grep SigIgn /proc/self/status; env"
        return subprocess.check_output([*command, "--ro-bind", "/", "/", "/bin/sh", "-c", script], env={"A": "b=c"})

    bubblewrap = shutil.which("bwrap")
    monkeypatch.setattr(later_mounts.os, "defpath", os.path.dirname(unshare))
    command = later_mounts.isolating_command(bubblewrap)
    assert command != [bubblewrap]
    assert observe(*command) == observe(bubblewrap)


@pytest.mark.needs("bubblewrap")
@pytest.mark.needs("user namespaces")
def test_job_cannot_delete_from_a_later_mount(unshare):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        Path(name, "auto/group").mkdir(parents=True)
        Path(name, "server").mkdir()
        Path(name, "server/result").write_text("precious")
        installed = shutil.which("unshare", path=os.defpath)
        program = [sys.executable, "-c", MOUNT_AND_DELETE, unshare, installed]
        subprocess.run([installed, "-Urm", *program], cwd=name, check=True)
        assert Path(name, "server/result").exists()


@pytest.fixture
def mount_table(tmp_path, monkeypatch):
    """A fake table, because only the machine's root can mount autofs."""
    monkeypatch.setattr(later_mounts, "_MOUNT_TABLE", str(tmp_path / "mounts"))
    return tmp_path / "mounts"


def test_without_protection_only_an_automounter_is_an_error(mount_table, tmp_path, monkeypatch):
    (tmp_path / "denied.py").write_text("raise SystemExit('unshare failed')")
    monkeypatch.setattr(later_mounts, "_OUR_UNSHARE", str(tmp_path / "denied.py"))
    monkeypatch.setattr(later_mounts.os, "defpath", str(tmp_path))
    mount_table.write_text("systemd-1 /proc/sys/fs/binfmt_misc autofs rw 0 0\nserver:/ /home nfs rw 0 0\n")
    assert later_mounts.isolating_command("bwrap") == ["bwrap"]
    mount_table.write_text("auto.group /our\\040groups autofs rw 0 0\n")
    with pytest.raises(SandboxError, match=r"real files in /our groups.*unshare failed.*allow user namespaces"):
        later_mounts.isolating_command("bwrap")


def test_automounted_directories_are_held_open(mount_table, tmp_path):
    (tmp_path / "auto/me").mkdir(parents=True)
    (tmp_path / "home").symlink_to("auto/me")
    mount_table.write_text(f"auto.home {tmp_path}/auto autofs rw 0 0\n")
    [descriptor] = later_mounts.keep_mounted(["/usr", f"{tmp_path}/home", f"{tmp_path}/auto/absent"])
    status = os.fstat(descriptor)
    os.close(descriptor)
    assert os.path.samestat(status, (tmp_path / "auto/me").stat())
