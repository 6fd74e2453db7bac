"""What jobs and programs see in a sandbox, and how the test reaches their files."""

import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import InstanceError, JobFailed
from pytest_flux.sandbox.inside import is_concealed

pytestmark = pytest.mark.needs("bubblewrap")

SCRATCH, TEAM = "/only-at-the-site/scratch", "/usr/only-at-the-site/team"


@pytest.fixture(scope="module")
def machine():
    """A directory outside of /tmp and of pytest's directories, with a file in each subdirectory."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        for directory in ("home", "site", "target"):
            Path(name, directory).mkdir()
            Path(name, directory, "file").write_text("precious")
        Path(name, "link").symlink_to(f"{name}/target")
        for path in ("home/local-0", "home/local-1", "target/local"):
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(f"{name}/{path}")
        yield Path(name)


@pytest.fixture(scope="module")
def site(machine):
    directories = (SCRATCH, f"{SCRATCH}/inner", TEAM, machine / "site", machine / "link/new")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLUX_URI", f"local://{machine}/home/local-0")
        patch.setattr("pytest_flux.instance.preparation.system_sockets", lambda _: [f"{machine}/link/local"])
        instance = pytest_flux.start(size=2, broker="embedded", sandbox=directories, clock="manual")
    yield instance
    instance.stop()


def in_job(site, script):
    return site.submit(script).output(text=True).stdout


def in_run(site, script):
    return site.run(script).stdout


def in_exec(site, script):
    return site.run(["flux", "exec", "-r1", "sh", "-c", script]).stdout


@pytest.mark.slow
@pytest.mark.parametrize("shell", [in_job, in_run, in_exec])
def test_only_private_and_temporary_directories_are_writable(site, machine, tmp_path, shell):
    name = f"made-{os.urandom(6).hex()}"
    private = [*site.settings.sandbox, "/tmp", "/dev/shm"]
    protected = ["/", "/usr", "/dev", "/only-at-the-site", machine, machine / "home", f"{site.rundir}/sandbox"]
    places = " ".join(map(str, [*protected, *private, tmp_path]))
    written = shell(site, f"for d in {places}; do touch $d/{name} && echo $d; done")
    assert written.split() == [*private, str(tmp_path)]
    for directory in private:
        assert site.path(f"{directory}/{name}").exists()
        assert not Path(directory, name).exists()
    assert site.path(tmp_path / name).samefile(tmp_path / name)


def test_named_directories_and_sockets_are_hidden_and_the_rest_is_readable(site, machine):
    script = (
        "cat home/file link/file site/file; for s in home/local-* target/local; do test -S $s || echo ' hidden'; done"
    )
    assert site.run(script, cwd=machine).stdout.split() == ["preciousprecious", "hidden", "hidden", "hidden"]


def test_path_never_leads_to_a_protected_file(site, machine):
    site.run(f"ln -s {TEAM} team; ln -s {machine}/home home; ln -s loop loop", cwd=SCRATCH, check=True)
    assert site.path(f"{SCRATCH}/team/../team/x") == site.path(TEAM) / "x" == site.path(site.path(TEAM) / "x")
    for path in (f"{SCRATCH}/home/file", f"{SCRATCH}/../../../..{machine}", f"{SCRATCH}2"):
        with pytest.raises(ValueError, match="is not in a directory of the sandbox"):
            site.path(path)
    with pytest.raises(OSError, match="links"):
        site.path(f"{SCRATCH}/loop")


@pytest.mark.slow
def test_output_files_of_steps_are_read_from_the_sandbox(site, machine):
    script = f"#!/bin/sh\nln -s {machine}/site logs\nflux run --output=logs/file sh -c 'expr 40 + 2; false'\npwd\n"
    job = site.job(site.run("flux batch -n1", input=script, cwd=site.path(TEAM), check=True).stdout.strip())
    site.wait_all()
    assert job.output(text=True, files=True).stdout.endswith(f"{TEAM}\n")
    assert job.jobs[0].output(files=True).stdout == b"42\n"
    with pytest.raises(JobFailed, match=rf"written to {TEAM}/logs/file\):\n42"):
        job.check()
    assert (machine / "site/file").read_text() == "precious"
    site.path(machine / "site/file").unlink()


def test_run_keeps_the_conventions_of_subprocess(site):
    done = site.run(["cat"], input="text")
    assert (done.args, done.stdout) == (["cat"], "text")
    with pytest.raises(FileNotFoundError, match="no-such-program"):
        site.run(["no-such-program"])
    with pytest.raises(FileNotFoundError, match="add it to sandbox="):
        site.run("true", cwd="/no-such-directory")
    with pytest.raises(subprocess.TimeoutExpired, match="Command 'tail -f /dev/null' timed out"):
        site.run("tail -f /dev/null", timeout=0.1)


def test_dump_is_the_tests_own_file(site, machine):
    site.dump(machine / "dump.tar")
    assert (machine / "dump.tar").stat().st_size


@pytest.mark.slow
def test_stand_ins_are_real_files(machine, monkeypatch):
    shells = list(filter(shutil.which, ["sh", "bash", "zsh", "tcsh"]))
    with pytest_flux.start(broker="embedded", sandbox=SCRATCH) as site, monkeypatch.context() as patch:
        patch.chdir(site.path(SCRATCH))
        Path("prepare").symlink_to(machine / "home/file")
        site.program("./prepare", writes={machine / "home/file": "lost"})
        site.program(machine / "home/file")
        assert "Read-only file system" in site.run(["./prepare"]).stderr
        solver = site.program(f"{SCRATCH}/bin/solver", writes={f"{SCRATCH}/out/result": "42"})
        for shell in shells:
            site.run([shell, "-c", "test -x bin/solver && env bin/solver"], check=True)
        assert [call.cwd for call in solver.calls] == [SCRATCH] * len(shells)
        assert site.path("out/result").read_text() == "42"
    assert (machine / "home/file").read_text() == "precious"


@pytest.mark.slow
def test_brokers_get_signals_and_restart_in_the_same_sandbox():
    with pytest_flux.start(size=2, broker="embedded", personality="system", sandbox=SCRATCH) as site:
        site.path(f"{SCRATCH}/file").write_text("kept")
        site.brokers[1].kill()
        assert site.brokers[1].wait() == 128 + signal.SIGKILL
        site.wait_status("degraded")
        site.brokers[1].start()
        site.wait_status("full")
        assert in_exec(site, f"cat {SCRATCH}/file") == "kept"


@pytest.mark.slow
def test_own_rundir_and_statedir(machine):
    for name in ("run", "state"):
        (machine / name).mkdir(0o700)
    with pytest_flux.start(
        broker="embedded", sandbox=True, rundir=machine / "run", statedir=machine / "state"
    ) as site:
        site.kvs.put_json("key", 42)
    assert not (machine / "run/sandbox").exists()
    with pytest_flux.start(broker="embedded", sandbox=True, recovery=machine / "state") as site:
        assert site.kvs.get_json("key") == 42


@pytest.mark.slow
def test_interpreter_stays_visible_below_a_named_directory(pytestconfig):
    parent = os.path.dirname(sys.prefix)
    # The project itself cannot be named, and it often contains the environment.
    if os.path.samefile(parent, pytestconfig.rootpath):
        parent = os.path.dirname(parent)
    if parent in ("/", "/usr"):
        pytest.skip("this Python is part of the system")
    with pytest_flux.start(broker="embedded", sandbox=parent) as site:
        command = f"test -w {shlex.quote(parent)} && ! test -w {shlex.quote(sys.prefix)} && flux getattr size"
        assert in_run(site, command) == "1\n"


def test_protected_output_of_brokers_is_rejected(machine):
    with pytest.raises(InstanceError, match=r"content\.dump=.*the sandbox protects this path"):
        pytest_flux.start(broker="embedded", sandbox=True, attrs={"content.dump": machine / "late.tar"})


@pytest.mark.slow
def test_tmpdir_is_private(machine, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(machine / "target"))
    with pytest_flux.start(broker="embedded", sandbox=True) as site:
        site.run('test ! -e "$TMPDIR/file" && echo mine >"$TMPDIR/file"', check=True)
    assert (machine / "target/file").read_text() == "precious"


def test_only_processes_outside_are_concealed(site):
    program = (
        f"from pytest_flux.sandbox.inside import *; print(is_concealed({os.getpid()}), is_concealed(os.getpid()))"
    )
    assert site.run([sys.executable, "-c", program]).stdout == "True False\n"
    # No process has this id, so /proc has no details.
    assert not is_concealed(2**30)


@pytest.mark.slow
def test_hundreds_of_files_beside_a_new_directory_stay_files(machine):
    root = machine / "inputs"
    root.mkdir()
    for number in range(600):
        (root / str(number)).touch()
    with pytest_flux.start(broker="embedded", sandbox=root / "new") as site:
        assert in_job(site, f"find {root} -type f | wc -l").strip() == "600"


@pytest.mark.slow
def test_new_directory_among_thousands(machine, monkeypatch):
    root = machine / "crowded"
    for number in range(3200):
        (root / f"user{number}").mkdir(parents=True)
    (root / "user1/file").write_text("precious")
    (root / "link").symlink_to(root / "new")
    monkeypatch.chdir(root / "user2")
    with pytest_flux.start(broker="embedded", sandbox=(root / "new", root / "user3/new")) as site:
        script = "pwd -P; cd ..; ls | wc -l; for d in . user1 user2 link user3/new; do touch $d/x && echo $d; done"
        assert in_job(site, script).split() == [str(root / "user2"), "3202", "link", "user3/new"]
        assert site.run("rm file; cat file", cwd=root / "user1").stdout == "precious"
        assert site.path(root / "link/x").exists()
        with pytest.raises(ValueError, match="not in a directory of the sandbox"):
            site.path(root / "user1/file")


@pytest.mark.parametrize("shell", [in_job, in_run])
def test_files_of_other_users_can_be_unpacked_and_copied(site, tmp_path, shell):
    (tmp_path / "inputs").mkdir()
    (tmp_path / "inputs/mesh").write_text("mesh")
    # Whatever the umask: in a sandbox, root cannot read the private files of other users.
    (tmp_path / "inputs/mesh").chmod(0o644)
    (tmp_path / "inputs/link").symlink_to("mesh")
    subprocess.run("tar cf inputs.tar --owner=4321 --group=4321 inputs".split(), cwd=tmp_path, check=True)
    if os.geteuid() == 0:
        os.chown(tmp_path / "inputs/mesh", 4321, 4321)
    script = f"cd $(mktemp -d) && tar xf {tmp_path}/inputs.tar && cp -a {tmp_path}/inputs copy && cat */link"
    assert shell(site, f"{script}; chown 4321 copy || chgrp 4321 copy || echo ' refused'") == "meshmesh refused\n"


@pytest.mark.slow
def test_stand_ins_do_not_replace_our_helpers():
    with pytest_flux.start(broker="embedded") as first:
        fakes = [first.program("unshare"), first.program("bwrap")]
        with first.environ(), pytest_flux.start(broker="embedded", sandbox=True) as site:
            assert in_run(site, "echo hello") == "hello\n"
        assert [fake.calls for fake in fakes] == [[], []]
