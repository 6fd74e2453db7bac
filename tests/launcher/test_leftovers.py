"""An existing run directory is left as it was found, however the instance ends."""

import os
import socket
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

import pytest_flux
from pytest_flux.environment import scratch
from pytest_flux.environment.temporary_rundir import MAX_RUNDIR
from pytest_flux.launcher import sweeper
from pytest_flux.launcher.command import with_conf_file
from pytest_flux.launcher.directories.leftovers import make_bin_for_real_brokers
from pytest_flux.launcher.directories.rundir import prepare_rundir, remove_leftovers, with_short_path
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.protocol import changes
from pytest_flux.reactor.listener import listen
from pytest_flux.system.unpatched import fcntl
from tests.launcher.rundirs import claimed, content, fill

NESTED = "flux uri --wait $(flux batch -N1 --output=/dev/null --wrap sleep 600)"
FLUX_START = (sys.executable, "-m", "pytest_flux", "--broker=embedded")


@pytest.fixture
def rundir(short_path):
    (short_path / "r").mkdir()
    return short_path / "r"


def bind(path):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(path))


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def runs_below(process, name):
    try:
        return any(child.name() == name for child in process.children(recursive=True))
    except psutil.NoSuchProcess:
        # A child has exited meanwhile.
        return False


def test_files_that_were_there_stay_whatever_their_name(rundir):
    (rundir / "jobtmp-0-f2").mkdir(0o700)
    (rundir / "bin").mkdir()
    (rundir / "bin" / "flux").symlink_to("/opt/flux")
    bind(rundir / "local-1")
    before = content(rundir)
    prepared = claimed(rundir)
    (rundir / "jobtmp-0-f3").mkdir(0o700)
    (rundir / "jobtmp-1-ƒ3").mkdir(0o700)
    for name in ("start", "local-0", "tbon-0"):
        bind(rundir / name)
    for name in ("owner-0", "spare-0", "clock", "clock.s"):
        listen(str(rundir / name)).close()
    remove_leftovers([prepared])
    assert content(rundir) == before


def test_new_files_of_the_user_stay(rundir):
    prepared = claimed(rundir)
    fill(rundir)
    (rundir / "bin" / "flux").write_text("mine")
    (rundir / "jobtmp-0-f2").symlink_to("flux-output")
    for name in ("startup.sock", "local-db", "local-1st", "tbon-mine", "publisher", "clock", "spare-1"):
        bind(rundir / name)
    before = {name: text for name, text in content(rundir).items() if not name.startswith(scratch.NAME)}
    remove_leftovers([prepared])
    assert content(rundir) == before


def test_a_record_removes_only_what_an_instance_could_have_made(rundir):
    prepared = claimed(rundir)
    for name in ("flux-abcdef", "results"):
        (rundir / name).mkdir(0o700)
    bind(rundir / "p12345678")
    bind(rundir / "results" / "server")
    for name in ("flux-abcdef", "results", "p12345678", "results/server"):
        scratch.record(str(rundir), f"{rundir}/{name}")
    remove_leftovers([prepared])
    assert sorted(content(rundir)) == ["results", f"results/{scratch.MARK}", "results/server"]


@pytest.mark.parametrize("mark", [None, "of another instance"])
def test_a_forged_record_removes_nothing(rundir, tmp_path, mark):
    prepared = claimed(rundir)
    victim = tmp_path / "flux-output"
    victim.mkdir(0o700)
    (victim / "data").touch()
    if mark:
        (victim / scratch.MARK).symlink_to(tmp_path)
    (rundir / scratch.NAME / scratch.OUTSIDE / victim.name).symlink_to(victim)
    remove_leftovers([prepared, *prepared.nested()])
    assert (victim / "data").exists()


def test_a_forged_record_does_not_remove_an_empty_directory(rundir, tmp_path):
    prepared = claimed(rundir)
    victim = tmp_path / "flux-output"
    victim.mkdir(0o700)
    (rundir / scratch.NAME / scratch.OUTSIDE / victim.name).symlink_to(victim)
    remove_leftovers([prepared, *prepared.nested()])
    assert victim.exists()


def test_a_name_like_that_of_a_nested_directory_proves_nothing(rundir, tmp_path):
    prepared, nested = claimed(rundir), tmp_path / "flux-abcdef"
    nested.mkdir(0o700)
    scratch.record(str(rundir), str(nested))
    other = tmp_path / "flux-abcdef.pytest-flux-discarded"
    other.mkdir(0o700)
    (other / "data").touch()
    remove_leftovers([prepared, *prepared.nested()])
    assert not nested.exists()
    assert (other / "data").exists()


def test_the_nested_directories_of_the_next_session_are_spared(rundir):
    first, second, nested = claimed(rundir), claimed(rundir), rundir / "flux-abcdef"
    nested.mkdir(0o700)
    scratch.record(str(rundir), str(nested))
    remove_leftovers(first.nested())
    assert nested.exists()
    remove_leftovers(second.nested())
    assert not nested.exists()


KILLS_DURING_REMOVAL = f"""
import os, pathlib, sys
from pytest_flux.launcher import descendants, flux_start, supervisor

def kill():
    is_clean = descendants.kill_descendants()
    for mark in pathlib.Path(os.environ["TMPDIR"]).rglob("{scratch.MARK}"):
        mark.unlink()
        print("interrupted", flush=True)
    return is_clean

supervisor.kill_descendants = kill
sys.exit(flux_start.main())
"""


@pytest.mark.slow
def test_a_nested_directory_is_removed_if_the_kill_interrupts_its_own_removal(short_path):
    rundir, nested = short_path / "run", short_path / "flux-abcdef"
    for directory in (rundir, nested):
        directory.mkdir(0o700)
    options = ["--broker=embedded", "-s1", f"--rundir={rundir}", "sh", "-c", "echo ready; sleep 600"]
    environ = {**os.environ, "TMPDIR": str(short_path)}
    argv = [sys.executable, "-c", KILLS_DURING_REMOVAL, *options]
    with subprocess.Popen(argv, env=environ, stdout=subprocess.PIPE, text=True) as front:
        assert front.stdout.readline() == "ready\n"
        scratch.record(str(rundir), str(nested))
        front.kill()
        assert front.stdout.read() == "interrupted\n"
    assert content(short_path) == {"run": None}


def test_the_next_session_finishes_the_cleanup_and_is_safe_from_a_late_one(rundir, monkeypatch):
    first = claimed(rundir)
    (rundir / "jobtmp-0-f2").mkdir(0o700)
    (rundir / scratch.NAME / ".state").mkdir()
    second = claimed(rundir)
    assert not list(rundir.rglob(".state")) + list(rundir.glob("jobtmp-*"))
    bind(rundir / "start")
    before = content(rundir)
    monkeypatch.setattr(sweeper, "_GRACE_PERIOD", 0)
    monkeypatch.setattr("pytest_flux.launcher.descendants.kill_marked", pytest.fail)
    sweeper.main([f"clear {first.token} {first.location}", f"mark {rundir}"])
    assert content(rundir) == before
    sweeper.main([f"clear {second.token} {second.location}"])
    assert not content(rundir)


def test_a_foreign_directory_with_the_name_of_ours_is_an_error(rundir):
    (rundir / scratch.NAME / "notes").mkdir(parents=True)
    with pytest.raises(LaunchError, match=f"{scratch.NAME}: the instance needs this name"):
        claimed(rundir)
    assert (rundir / scratch.NAME / "notes").exists()


def test_without_locks_a_running_session_is_known_by_its_socket(rundir, monkeypatch):
    def flock(*_):
        raise OSError("no locks")

    monkeypatch.setattr(fcntl, "flock", flock)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(rundir / "start"))
        server.listen()
        with pytest.raises(LaunchError, match="another instance is running"):
            prepare_rundir(LaunchSpec(size=1, rundir=str(rundir))).claim()


def test_a_dry_run_writes_no_configuration(rundir, monkeypatch):
    monkeypatch.setattr(Engine, "lacks", lambda *_: True)
    spec = LaunchSpec(size=1, conf=("a.b=1",), noexec=True)
    assert with_conf_file(spec, Engine("system", "flux-broker", {}), str(rundir)).config_path
    assert not content(rundir)


@pytest.mark.slow
@pytest.mark.since(changes.TEMPORARY_STATEDIR)
@pytest.mark.parametrize("settings", [{"personality": "job"}, {"cores": 3}], ids=str)
def test_the_files_of_the_user_are_neither_used_nor_changed(engine, rundir, settings):
    fill(rundir)
    (rundir / "pytest-flux-topology.xml").unlink()
    (rundir / "pytest-flux-topology.xml").symlink_to("R")
    (rundir / "bin" / "flux").symlink_to("tool")
    before = content(rundir)
    with pytest_flux.start(broker=engine, rundir=rundir, **settings) as flux:
        flux.submit(["flux", "getattr", "size"]).check()
    assert content(rundir) == before


def test_a_missing_rundir_is_removed_with_the_job_personality(rundir):
    pytest_flux.start(broker="embedded", rundir=rundir / "new", personality="job").stop()
    assert not content(rundir)


@pytest.mark.slow
def test_features_keep_away_from_the_files_of_the_user(rundir):
    fill(rundir)
    before = content(rundir)
    site = {"role": "guest", "pedantic": True, "conf": {"fake-resources": {"nnodes": 2}}}
    with pytest_flux.start(broker="embedded", rundir=rundir, clock="auto", **site) as flux:
        solver = flux.program("solver")
        with flux.clock.follow(processes=True):
            flux.run("flux batch -N1 --output=/dev/null --wrap flux run solver", check=True)
            flux.jobs[0].check()
        assert len(solver.calls) == len(flux.jobs[0].jobs) == 1
    assert content(rundir) == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("victims", "length"),
    [(slice(1), 0), (slice(1, 2), MAX_RUNDIR - len("/flux-XXXXXX")), (slice(2), MAX_RUNDIR), (slice(None), 0)],
    ids=["front", "supervisor", "both", "all"],
)
def test_a_killed_instance_leaves_nothing(short_path, monkeypatch, victims, length):
    # Depending on the length, the nested instance is in its job's directory, in the rundir, or in TMPDIR.
    rundir, tmpdir = Path(f"{short_path}/flux-r".ljust(length, "r")), short_path / "t"
    rundir.mkdir(0o700)
    tmpdir.mkdir()
    monkeypatch.setenv("TMPDIR", str(tmpdir))
    flux = pytest_flux.start(broker="embedded", rundir=rundir)
    try:
        flux.run(f"flux run true && {NESTED}", check=True)
        (rundir / "bin" / "tool").write_text("mine")
        front = psutil.Process(flux.lifecycle.pid)
        # The nested instance has a URI before it has started its program, which the list of victims would miss.
        wait_until(lambda: runs_below(front, "sleep"))
        processes = [front, *front.children(recursive=True)][victims]
        for process in processes:
            process.suspend()
        for process in reversed(processes):
            process.kill()
        wait_until(lambda: not (rundir / scratch.NAME).exists())
    finally:
        flux.kill()
    assert content(rundir) == {"bin": None, "bin/tool": b"mine"}
    assert not list(tmpdir.glob("flux-*"))


@pytest.mark.slow
@pytest.mark.parametrize("option", ["-s1 --test-rundir", "-Srundir"])
def test_state_that_is_kept_opens_only_by_name(rundir, option):
    def run(*arguments):
        command = [*FLUX_START, *f"{option}={rundir}".split(" ", option.count(" ")), *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=60).stdout

    run("-Sstatedir-cleanup=0", "flux", "kvs", "put", "result=42")
    before = content(rundir)
    assert os.listdir(rundir) == [".state"]
    assert run("sh", "-c", "flux kvs get result || echo empty") == "empty\n"
    assert content(rundir) == before
    assert run(f"-Sstatedir={rundir}/.state", "flux", "kvs", "get", "result") == "42\n"


@pytest.mark.slow
@pytest.mark.parametrize("files", [{}, {"bin": None, "bin/tool": b"mine"}], ids=["nothing", "tool"])
@pytest.mark.since(changes.TEMPORARY_STATEDIR)
def test_a_file_that_a_job_has_put_into_bin_stays(rundir, engine, files):
    with pytest_flux.start(2, broker=engine, rundir=rundir) as flux:
        assert flux.run([rundir / "bin" / "flux", "getattr", "size"], check=True).stdout == "2\n"
        if files:
            flux.submit("printf mine >bin/tool", cwd=rundir).check()
    assert content(rundir) == files


def test_the_link_to_a_flux_with_a_relative_prefix_resolves(rundir, monkeypatch):
    monkeypatch.chdir(rundir.parent)
    Path("prefix/bin").mkdir(parents=True)
    Path("prefix/bin/flux").touch()
    make_bin_for_real_brokers(str(rundir), "prefix")
    assert (rundir / "bin" / "flux").samefile("prefix/bin/flux")


@pytest.mark.slow
def test_a_single_broker_leaves_the_users_bin(rundir):
    command = [*FLUX_START, f"-Srundir={rundir}", "true"]
    (rundir / "bin").mkdir()
    subprocess.run(command, check=True, timeout=60)
    assert content(rundir) == {"bin": None}
    (rundir / "bin" / "flux").symlink_to("/opt/flux")
    subprocess.run(command, check=True, timeout=60)
    assert content(rundir) == {"bin": None, "bin/flux": "/opt/flux"}


@pytest.mark.slow
@pytest.mark.parametrize("keeps", [False, True])
def test_a_restarted_leader_keeps_the_kvs_and_the_next_instance_does_not(rundir, tmp_path, monkeypatch, keeps):
    monkeypatch.chdir(tmp_path)
    attrs = {"statedir-cleanup": 0} if keeps else {"content.dump": "auto"}
    with pytest_flux.start(2, broker="embedded", rundir=rundir, attrs=attrs, exit_timeout=600) as flux:
        flux.run("flux kvs put --sync result=42", check=True)
        flux.brokers[1].stop()
        flux.brokers[0].kill()
        flux.brokers[0].start()
        # start() does not wait, and a broker refuses requests until it has loaded its services.
        wait_until(lambda: flux.run("flux kvs version").returncode == 0)
        assert flux.run("flux kvs get result").stdout == "42\n"
    assert os.listdir(rundir) == [".state"] * keeps
    assert bool(list(tmp_path.glob("dump/*.tgz"))) != keeps
    with pytest_flux.start(broker="embedded", rundir=rundir) as flux:
        assert flux.run("flux kvs get result").returncode == 1


@pytest.mark.slow
def test_a_relative_rundir_is_reached_from_any_directory(engine, rundir, monkeypatch):
    monkeypatch.chdir(rundir)
    with pytest_flux.start(broker=engine, rundir="run", personality="minimal") as flux:
        assert (flux.rundir, flux.uri) == ("run", f"local://{os.getcwd()}/run/local-0")
        assert flux.run("flux getattr size", cwd="/", check=True).stdout == "1\n"


@pytest.mark.parametrize(("given", "expected"), [("./link/", "link"), ("link/../b", "a/b"), (".", "")])
def test_a_relative_rundir_keeps_its_links(rundir, monkeypatch, given, expected):
    (rundir / "a" / "b").mkdir(parents=True)
    (rundir / "link").symlink_to("a/b")
    monkeypatch.chdir(rundir)
    assert with_short_path(prepare_rundir(LaunchSpec(size=1, rundir=given))).path == str(Path.cwd() / expected)


def test_the_length_of_a_relative_rundir_includes_the_current_directory(rundir, monkeypatch):
    (rundir / ("d" * MAX_RUNDIR)).mkdir()
    monkeypatch.chdir(rundir / ("d" * MAX_RUNDIR))
    with pytest_flux.start(broker="embedded", rundir="run") as flux:
        assert (flux.rundir, flux.getattr("size")) == ("run", "1")
        assert flux.uri.startswith("local:///")


def test_an_absolute_path_keeps_its_spelling(short_path):
    (short_path / "a").mkdir()
    with pytest_flux.start(broker="embedded", rundir=f"{short_path}/a/../a") as flux:
        assert flux.uri == f"local://{short_path}/a/../a/local-0"
