"""A guest has no FLUX_URI, finds the test's instance anyway, and never reaches another one."""

import os
import select
import shutil
import socket
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.embedded.broker.guests.login import choose_login_rank
from pytest_flux.launcher.role import BESIDE_SYSTEM
from tests.embedded.broker.guests.sites import write_site
from tests.shell import PYTHON

WHERE = "echo ${FLUX_URI-unset} $(hostname) $(for a in hostname rank size; do flux getattr $a; done)"


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    with pytest_flux.start(broker="embedded", role="guest", cluster=write_site(tmp_path_factory.mktemp("s"))) as flux:
        # Connect now, or the connection would count as a leak of the first test.
        flux.client.flush()
        yield flux


@pytest.fixture
def decoy(tmp_path_factory):
    """A socket in the place of a system instance. The test fails if anything connects to it."""
    path = tmp_path_factory.mktemp("run") / "local"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        yield path
        assert not select.select([listener], [], [], 0)[0], "something has connected to the decoy"


@pytest.mark.slow
def test_login_node_and_compute_node(guest):
    assert guest.run(WHERE, check=True).stdout == "unset login1 login1 1 6\n"
    assert guest.submit(WHERE, queue="debug").output(text=True).stdout == f"{guest.uri} node1 node1 2 6\n"


ASK = f"{PYTHON} -c \"import pytest_flux; print(pytest_flux.Flux().getattr('hostname'))\""


@pytest.mark.parametrize(
    "command",
    [
        f"flux run -q debug {ASK}",
        f"flux run -q debug --env=-* env -u FLUX_URI {ASK}",
        "flux run -q debug env -i $(command -v flux) getattr hostname",
        pytest.param("flux alloc -q debug -N1 flux --parent getattr hostname", marks=pytest.mark.slow),
    ],
    ids=["client", "without FLUX_URI", "without environment", "parent"],
)
def test_a_task_is_on_its_own_node_by_every_route(guest, command):
    assert guest.run(command, check=True).stdout == "node1\n"


@pytest.fixture
def profile(tmp_path, monkeypatch):
    """A profile that replaces PATH, and puts an installed Flux on it."""
    (tmp_path / ".bash_profile").write_text(f"PATH={install_flux(tmp_path, tmp_path)}:/usr/bin:/bin\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    # As after a login, so that an installed Lmod leaves BASH_ENV alone.
    monkeypatch.setenv("MODULEPATH_ROOT", "/")


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
@pytest.mark.usefixtures("profile")
def test_a_login_shell_keeps_our_commands(guest):
    assert guest.run(["bash", "-lc", WHERE], check=True).stdout.endswith("unset login1 login1 1 6\n")
    assert guest.owner.run(["bash", "-lc", "flux getattr rank"], check=True).stdout.endswith("0\n")
    with pytest_flux.start(broker="embedded", role="guest") as flux:
        done = flux.run(["flux", "run", "bash", "-lc", "flux getattr size"], check=True)
        assert done.stdout.endswith("1\n")


@pytest.mark.slow
def test_other_instances_are_not_on_the_login_node(guest):
    names = "hostname; flux getattr hostname; flux run hostname"
    with pytest_flux.start(broker="embedded") as before:
        expected = before.run(names, check=True).stdout
        with guest.environ(), pytest_flux.start(broker="embedded") as inside:
            for flux in (before, inside):
                assert flux.run(names, check=True).stdout == expected
                assert expected.startswith(flux.submit("hostname").output(text=True).stdout)


def test_the_site_is_up(guest):
    assert guest.run("flux uptime", check=True).stdout.endswith("size 6\n")


def test_commands_report_without_flux_uri():
    with pytest_flux.start(broker="embedded", role="guest") as flux:
        flux.run("flux submit --dry-run --cc=1 --resources-shape=slot/core true", check=True)
        assert "--resources-shape" in flux.log


@pytest.mark.slow
def test_pytest_attaches_on_a_login_node(guest, tmp_path):
    (tmp_path / "test_it.py").write_text("def test(flux_instance): assert 'FLUX_URI' not in flux_instance.env")
    argv = [sys.executable, "-m", "pytest", "--flux-attach", "--flux-role=guest"]
    assert "1 passed" in guest.run(argv, cwd=tmp_path, check=True).stdout


@pytest.mark.slow
def test_flux_start_logs_in(tmp_path):
    start = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", "--role=guest"]
    done = subprocess.run([*start, f"--cluster={write_site(tmp_path)}", "sh", "-c", WHERE], capture_output=True)
    assert (done.stdout, done.stderr) == (b"unset login1 login1 1 6\n", b"")


def test_the_allocation_around_pytest_is_hidden(guest, monkeypatch):
    for name in ("FLUX_URI", "FLUX_JOB_ID", "FLUX_ENCLOSING_ID"):
        monkeypatch.setenv(name, "outer")
    with guest.environ(), pytest_flux.Flux() as flux:
        assert "outer" not in os.environ.values()
        assert (flux.uri, flux.getattr("rank")) == (guest.uri, "1")
    assert os.environ["FLUX_URI"] == "outer"


def test_flux_finds_the_instance_without_any_environment(guest):
    assert guest.run("env -i $(command -v flux) getattr size", check=True).stdout == "6\n"


@pytest.mark.parametrize(
    ("exclude", "rank"), [("", None), ("0", 0), ("0-1", 1), ("0-2", 2), ("head,gate", 1), ("9", None)]
)
def test_choice_of_the_login_node(exclude, rank):
    assert choose_login_rank(["head", "gate", "login2", "node1"], exclude) == rank


def install_flux(prefix, rundir):
    """Put an installation on disk whose `flux` only knows where its system instance is."""
    for name in ("bin/flux", "libexec/flux/cmd/flux-broker"):
        (prefix / name).parent.mkdir(parents=True)
        (prefix / name).write_text(f'#!/bin/sh\ntest "$*" = "config builtin rundir" && echo {rundir}\n')
        (prefix / name).chmod(0o755)
    return prefix / "bin"


@pytest.mark.slow
def test_start_is_refused_beside_a_system_instance(decoy, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{install_flux(tmp_path, decoy.parent)}:{os.environ['PATH']}")
    monkeypatch.delenv(BESIDE_SYSTEM, raising=False)
    instance = pytest_flux.FluxInstance(pytest_flux.Settings(broker="embedded", role="guest"))
    with pytest.raises(pytest_flux.InstanceError, match=f"system instance at {decoy}.*{BESIDE_SYSTEM}=1"), instance:
        pass
    monkeypatch.setenv(BESIDE_SYSTEM, "1")
    with pytest_flux.start(broker="embedded", role="guest") as flux:
        flux.run("flux run true", check=True)


@pytest.mark.system_flux
def test_an_installed_flux_connects_only_inside_jobs(guest, decoy, system_flux):
    # The place of the system instance is compiled in, so FLUX_URI points to the decoy instead.
    done = guest.run(f"FLUX_URI=local://{decoy} {system_flux} getattr size", timeout=60)
    assert "Invalid argument" in done.stderr
    assert guest.run(f"flux run {system_flux} getattr size", check=True).stdout == "6\n"


def test_a_lost_node_is_not_online(tmp_path):
    with pytest_flux.start(broker="embedded", role="guest", cluster=write_site(tmp_path)) as flux:
        flux.owner.rpc("resource.fake-power", {"ranks": "3", "on": False})
        assert flux.rpc("groups.get", {"name": "broker.online"}) == {"members": "0-2,4-5"}


@pytest.mark.slow
def test_a_task_without_environment_on_a_node_that_is_not_in_the_hostlist():
    with pytest_flux.start(broker="embedded", role="guest", conf={"fake-resources": {"nnodes": 2}}) as flux:
        code = f"import pytest_flux; pytest_flux.Flux({flux.uri!r}).getattr('hostname')"
        flux.submit(["env", "-i", sys.executable, "-c", code], requires="rank:1").check()
