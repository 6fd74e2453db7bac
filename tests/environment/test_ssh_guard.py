"""ssh never gets the name of a modelled node. The only ssh that these tests can reach records its arguments."""

import os
import shlex
import subprocess

import pytest

import pytest_flux
from pytest_flux.embedded.commands.programs.ssh import hosts_in
from pytest_flux.environment import ssh_guard
from pytest_flux.protocol import changes

REFUSAL = "is a modelled node"


@pytest.fixture
def calls(tmp_path, monkeypatch):
    """The file in which the machine's ssh, scp and sftp record their arguments."""
    record = tmp_path / "calls"
    record.touch()
    (tmp_path / "bin").mkdir()
    for name in ("ssh", "scp", "sftp"):
        (tmp_path / "bin" / name).write_text(f'#!/bin/sh\necho {name} "$@" >>{record}\ncat\nexit 7\n')
        (tmp_path / "bin" / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    monkeypatch.delenv("FLUX_SSH", raising=False)
    return record


@pytest.fixture
def site(tmp_path):
    (tmp_path / "site.toml").write_text('resource.config = [{hosts = "n[1-2].invalid", cores = "0"}]')
    return tmp_path / "site.toml"


@pytest.mark.parametrize(
    ("line", "hosts"),
    [
        ("ssh a true", "a"),
        ("ssh -4tt -l b -p22 me@a echo c -J d", "a"),
        ("ssh -vi b a", "a"),
        ("ssh -- a -J b", "a"),
        ("ssh ssh://me@a:22", "a"),
        ("ssh a -J me@b:22,c true", "b c a"),
        ("ssh -W b:22 a", "b a"),
        ("ssh -o HostName=b -o 'proxyjump c' -oUser=d a", "b c a"),
        ("ssh -V", ""),
        ("ssh -l", ""),
        ("scp -r -P 22 b ./c:d me@a:e@f scp://g/h", "a g"),
        ("sftp -b b a:c", "a"),
    ],
)
def test_the_hosts_of_a_command_line(line, hosts):
    name, *arguments = shlex.split(line)
    assert list(hosts_in(name, arguments)) == hosts.split()


def test_a_name_matches_with_or_without_its_domain():
    hosts = [*(f"n{number}.invalid" for number in range(1, 1000)), "Plain", "localhost"]
    environ = {ssh_guard.VARIABLE: ssh_guard.encode_hosts(hosts)}
    assert len(environ[ssh_guard.VARIABLE]) < 50
    for host in ("n1", "N999.invalid", "n5.invalid.", "plain", "plain.invalid"):
        assert ssh_guard.is_modelled(host, environ), host
    for host in ("n1000", "n01", "n1.other.invalid", "localhost", ""):
        assert not ssh_guard.is_modelled(host, environ), host


@pytest.mark.since(changes.FAKE_NODES)
def test_a_site_refuses_its_nodes_and_passes_other_hosts_on(engine, calls, site):
    with pytest_flux.start(broker=engine, cluster=site) as flux:
        for line in ("ssh n2.invalid true", "scp file n2.invalid:", "sftp n2.invalid"):
            done = flux.run(line)
            assert (done.returncode, f"n2.invalid {REFUSAL}" in done.stderr) == (255, True)
        with flux.environ():
            assert subprocess.run(["ssh", "n1.invalid"], stdin=subprocess.DEVNULL).returncode == 255
        done = flux.run(["ssh", "-l", "n1", "other.invalid", "n2"], input="data")
        assert (done.returncode, done.stdout) == (7, "data")
    assert calls.read_text() == "ssh -l n1 other.invalid n2\n"


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["flux run", "flux alloc -n1 flux run", "bash -lc 'exec \"$@\"' bash"])
def test_jobs_and_login_shells_refuse_the_names_of_hosts(engine, calls, tmp_path, monkeypatch, prefix):
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest_flux.start(2, broker=engine, hosts="n[1-2].invalid") as flux:
        # The second assignment undoes the machine's own profile.
        profile = f"PATH={tmp_path}/bin:{os.defpath} BASH_ENV={shlex.quote(flux.env['BASH_ENV'])}\n"
        (tmp_path / ".bash_profile").write_text(profile)
        assert REFUSAL in flux.run(f"{prefix} ssh n2.invalid true").stderr
    assert calls.read_text() == ""


@pytest.mark.slow
def test_flux_does_not_log_in_to_a_modelled_node(engine, calls):
    with pytest_flux.start(broker=engine, hosts="n1.invalid") as flux:
        # Without the variable, flux-core would run the machine's own ssh.
        assert engine == "embedded" or flux.env["FLUX_SSH"] == ssh_guard.COMMAND
        assert REFUSAL in flux.run("FLUX_URI=ssh://n1.invalid/missing flux getattr size").stderr
    assert calls.read_text() == ""


@pytest.mark.slow
@pytest.mark.parametrize("role", ["owner", "guest"])
def test_a_job_with_its_own_environment_refuses_fake_nodes(calls, tmp_path, role):
    conf = {"fake-resources": {"nnodes": 2, "cores-per-node": 1}}
    with pytest_flux.start(broker="embedded", conf=conf, role=role) as flux:
        options = f"--env=-* --env=PATH={tmp_path}/bin:{os.defpath}"
        assert REFUSAL in flux.run(f"flux run {options} sh -c 'ssh $(hostname) true'").stderr
        if role == "guest":
            assert REFUSAL in flux.run("ssh $(hostname) true").stderr
    assert calls.read_text() == ""


def test_a_stand_in_wins(calls, site):
    with pytest_flux.start(broker="embedded", cluster=site) as flux:
        ssh = flux.program("ssh")
        flux.submit("ssh $(hostname) true").check()
        flux.run("ssh n2.invalid true", check=True)
        assert [call.argv[1] for call in ssh.calls] == ["n1.invalid", "n2.invalid"]
    assert calls.read_text() == ""


def test_an_ordinary_instance_leaves_ssh_alone(calls, tmp_path):
    with pytest_flux.start(broker="embedded") as flux:
        assert flux.run("command -v ssh").stdout == f"{tmp_path}/bin/ssh\n"


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
def test_a_stand_in_for_a_path_wins_in_a_sandbox(site, monkeypatch):
    monkeypatch.setenv("PATH", "/p/bin", prepend=os.pathsep)
    with pytest_flux.start(cluster=site, sandbox="/p/bin") as flux:
        flux.program("/p/bin/ssh", stdout="stand-in")
        assert flux.run("ssh n1.invalid true").stdout == "stand-in"


@pytest.mark.slow
def test_a_test_is_protected_without_environ(pytester, run_pytest, calls, site):
    pytester.makepyfile(
        f"""
        import subprocess, pytest

        @pytest.fixture
        def tools(monkeypatch):
            monkeypatch.setenv("PATH", {str(calls.with_name("bin"))!r}, prepend=":")

        @pytest.mark.flux(cluster={str(site)!r})
        def test_site(tools, flux_instance):
            assert subprocess.call(["ssh", "n1.invalid"]) == 255

        def test_later():
            assert subprocess.call(["ssh", "n2.invalid"]) == 7
        """
    )
    run_pytest().assert_outcomes(passed=2)
    assert calls.read_text() == "ssh n2.invalid\n"
