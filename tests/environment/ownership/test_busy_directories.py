"""A start that is refused leaves the directories of the running instance unchanged, and no other start is refused."""

import os
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager

import pytest

from pytest_flux.embedded.broker.boot.rundir import check_socket_unused
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.launcher.directories.leftovers import make_scratch
from pytest_flux.launcher.directories.rundir import required_sockets
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.protocol.errors import FluxError
from pytest_flux.reactor.listener import listen, stays_served
from pytest_flux.storage import content_sqlite
from pytest_flux.system.unpatched import time

START = [sys.executable, "-m", "pytest_flux", "--broker=embedded"]


@contextmanager
def running(*options):
    """Yield the rundir of an instance, which must still work afterwards."""
    script = "flux kvs put --sync key=42; flux getattr rundir; read line; flux kvs get key"
    argv = [*START, *options, "sh", "-c", script]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield process.stdout.readline().strip()
        assert process.communicate(timeout=60)[0] == "42\n"


def files_in(*directories):
    paths = [f"{parent}/{name}" for each in directories for parent, _, names in os.walk(each) for name in names]
    return {path: os.lstat(path).st_ino for path in paths}


def errors_of(*starts):
    """Run starts that must fail. Each waits for the other instance to exit, so they run together."""
    processes = [subprocess.Popen([*START, *each, "true"], stderr=subprocess.PIPE, text=True) for each in starts]
    errors = [process.communicate(timeout=60)[1] for process in processes]
    assert {process.returncode for process in processes} == {1}, errors
    return errors


@pytest.mark.slow
def test_the_temporary_rundir_of_a_session_is_unchanged(engine):
    with running(f"--broker={engine}", "-s1") as rundir:
        before = files_in(rundir)
        # With a socket of its own for the broker, only that of the launcher is in the way.
        options = [f"--broker={engine}", "-s1", f"-Slocal-uri=local://{rundir}/other"]
        (error,) = errors_of([*options, f"--test-rundir={rundir}", "--test-rundir-cleanup"])
        assert files_in(rundir) == before
    assert "another instance is running" in error


@pytest.mark.slow
def test_a_dry_run_does_not_remove_the_rundir_of_a_session():
    with running("-s1") as rundir:
        before = files_in(rundir)
        subprocess.run([*START, "--noexec", "-s1", f"--test-rundir={rundir}", "--test-rundir-cleanup"], check=True)
        assert files_in(rundir) == before


@pytest.mark.slow
def test_the_directories_of_a_single_broker_are_unchanged(engine, tmp_path):
    (state := tmp_path / "state").mkdir()
    subprocess.run([*START, f"-Scontent.dump={tmp_path}/dump.tar", "true"], check=True)
    with running(f"--broker={engine}", f"-Sstatedir={state}") as rundir:
        reasons = {
            ("-s1", f"--test-rundir={rundir}", "--test-rundir-cleanup"): "another instance is running",
            (f"-Srundir={rundir}",): "choose another rundir",
            (
                f"-Srundir={rundir}",
                "-Srundir-cleanup=1",
                f"-Slocal-uri=local://{rundir}/local-0",
            ): "another local-uri",
            (f"-Sstatedir={state}", "-Sstatedir-cleanup=1"): "locked",
            (f"-Sstatedir={state}", f"-Scontent.restore={tmp_path}/dump.tar"): "in use by a running instance",
        }
        before = files_in(rundir, state)
        errors = errors_of(*reasons)
        assert files_in(rundir, state) == before
    for reason, error in zip(reasons.values(), errors, strict=True):
        assert reason in error


@pytest.mark.slow
def test_an_idle_reader_does_not_prevent_a_restore(tmp_path):
    start = [*START, f"-Sstatedir={tmp_path}"]
    subprocess.run([*start, f"-Scontent.dump={tmp_path}/dump.tar", "flux kvs put key=42"], check=True)
    with closing(sqlite3.connect(tmp_path / "content.sqlite")) as reader:
        reader.execute("SELECT count(*) FROM objects").fetchall()
        restore = [*start, f"-Scontent.restore={tmp_path}/dump.tar", "flux kvs get key"]
        assert subprocess.check_output(restore) == b"42\n"


@pytest.mark.slow
def test_a_restore_spares_an_instance_that_has_started_in_the_meantime(tmp_path, monkeypatch):
    monkeypatch.setattr(content_sqlite, "_LOCK_TIMEOUT", 0)
    paths = f"{tmp_path}/content.sqlite", f"{tmp_path}/new"
    with ExitStack() as stack:
        with pytest.raises(FluxError, match="in use"), content_sqlite.replace_database(*paths):
            stack.enter_context(running(f"-Sstatedir={tmp_path}"))
        with pytest.raises(FluxError, match="in use"), content_sqlite.replace_database(*paths):
            pytest.fail("a second restore has written to the statedir")
    assert os.listdir(tmp_path) == ["content.sqlite"]


@pytest.mark.slow
def test_a_restore_waits_for_an_instance_that_is_exiting(tmp_path, monkeypatch):
    with ExitStack() as stack:
        stack.enter_context(running(f"-Sstatedir={tmp_path}"))
        monkeypatch.setattr(time, "sleep", lambda _: stack.close())
        with content_sqlite.replace_database(f"{tmp_path}/content.sqlite", f"{tmp_path}/new"):
            pass
    assert not content_sqlite.checkpoint_tables(f"{tmp_path}/content.sqlite")


def test_a_start_waits_for_a_server_that_is_exiting(short_path, monkeypatch):
    with closing(listen(f"{short_path}/start")) as server:
        monkeypatch.setattr(time, "sleep", lambda _: server.close())
        assert not stays_served(f"{short_path}/start", 60)


@pytest.mark.slow
def test_the_broker_of_a_killed_session_does_not_prevent_a_start(short_path):
    make_scratch(str(short_path), "killed")
    with closing(listen(f"{short_path}/local-0")):
        subprocess.run([*START, "-s1", f"--test-rundir={short_path}", "true"], check=True)


@pytest.mark.parametrize(
    ("kind", "fields", "sockets"),
    [
        ("embedded", {}, ["local-0", "local-1"]),
        ("embedded", {"start_mode": "leader"}, ["local-0"]),
        ("embedded", {"setattrs": ("local-uri=local:///other",)}, []),
        ("system", {}, []),
    ],
)
def test_a_session_requires_only_the_sockets_that_would_stop_its_brokers(kind, fields, sockets):
    assert list(required_sockets(LaunchSpec(size=2, **fields), kind)) == sockets


@pytest.mark.parametrize(("rank", "mode"), [(1, 0o700), (0, 0o1700)], ids=["another rank", "sticky directory"])
def test_a_broker_ignores_a_socket_that_it_does_not_need(short_path, rank, mode):
    short_path.chmod(mode)
    attributes = Attributes()
    attributes.set("rundir", str(short_path))
    with closing(listen(f"{short_path}/local-0")):
        check_socket_unused(attributes, rank)
