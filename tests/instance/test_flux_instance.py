"""Instances without pytest: in scripts and notebooks."""

from __future__ import annotations

import dataclasses
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.instance.flux_instance import BindingsError


@pytest.fixture
def outside() -> Iterator[pytest_flux.FluxInstance]:
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def test_start(outside: pytest_flux.FluxInstance) -> None:
    assert outside.client.size == 1
    assert outside.is_running


@pytest.mark.slow
def test_start_in_a_script(tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text(
        "import pytest_flux, sys\n"
        "assert 'pytest' not in sys.modules\n"
        "with pytest_flux.start(size=2, broker='embedded') as flux:\n"
        "    print(flux.client.size, 'pytest' in sys.modules)\n"
    )
    done = subprocess.run([sys.executable, str(script)], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("2 False\n", "")


def _may_run_python(uid: int) -> bool:
    """One installed below the home directory of root, say, is nobody else's."""
    try:
        done = subprocess.run([sys.executable, "-c", "import pytest_flux"], cwd="/", user=uid, capture_output=True)
    except PermissionError:
        return False
    return done.returncode == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="root can be a user without other processes, and nobody else")
@pytest.mark.parametrize(
    ("limit", "what"), [(1, "a fork server"), (2, "the front of a session"), (3, "a supervisor")]
)
@pytest.mark.usefixtures("no_coverage")
def test_limits_of_processes_are_named(limit: int, what: str) -> None:
    script = (
        "import os, resource, pytest_flux\n"
        f"resource.setrlimit(resource.RLIMIT_NPROC, ({limit}, {limit}))\n"
        "os.setgroups([]), os.setgid(54321), os.setuid(54321)\n"
        "try: pytest_flux.start(broker='embedded')\n"
        "except pytest_flux.InstanceError as error: print(error)\n"
    )
    if not _may_run_python(54321):
        pytest.skip("another user may not read this Python")
    environ = {**os.environ, "TMPDIR": "/tmp"}
    done = subprocess.run([sys.executable, "-c", script], env=environ, cwd="/", capture_output=True, text=True)
    assert f"cannot fork {what}: Resource temporarily unavailable (limits of processes: " in done.stdout
    assert "Traceback" not in done.stdout + done.stderr


def test_wrong_keywords() -> None:
    with pytest.raises(pytest_flux.SettingsError, match="did you mean 'size'"), pytest_flux.start(sise=1):  # type: ignore[call-arg]
        pass


@pytest.mark.parametrize("keyword", ["nodes", "time_limit", "name"])
def test_run_points_to_submit(outside: pytest_flux.FluxInstance, keyword: str) -> None:
    with pytest.raises(TypeError, match=rf"run\(\) starts no job; use submit\(\.\.\., {keyword}="):
        outside.run("hostname", **{keyword: 2})
    with pytest.raises(TypeError, match="colour"):
        outside.run("hostname", colour=2)


def test_handle_without_bindings(outside: pytest_flux.FluxInstance, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "flux", None)
    with pytest.raises(BindingsError, match="cannot import Flux's Python bindings"):
        outside.handle()


@pytest.mark.slow
def test_programs_have_the_environment_of_the_moment(
    engine: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    tool = tmp_path / "tool"
    tool.write_text("#!/bin/sh\necho ours\n")
    tool.chmod(0o755)
    monkeypatch.setenv("OLD", "old")
    with pytest_flux.start(broker=engine, exit_timeout=100) as flux:
        assert flux.run("echo $OLD; flux getattr size").stdout == "old\n1\n"
        monkeypatch.delenv("OLD")
        monkeypatch.setenv("NEW", "new")
        monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
        monkeypatch.setenv("PYTHONPATH", "/modules")
        command = "echo $OLD; echo $NEW; tool; echo ${PYTHONPATH##*:}; flux getattr size; echo $PMI_FD"
        expected = "\nnew\nours\n/modules\n1\n\n"
        assert flux.run(command).stdout == expected
        attached = [
            sys.executable,
            "-m",
            "pytest_flux.launcher.flux_start",
            "--attach",
            flux.uri,
            "sh",
            "-c",
            command,
        ]
        assert subprocess.run(attached, capture_output=True, text=True).stdout == expected
        before = dict(os.environ)
        with flux.environ():
            assert subprocess.check_output(command, shell=True, text=True) == expected
            os.environ["LATER"] = "later"
        assert dict(os.environ) == {**before, "LATER": "later"}
        del os.environ["LATER"]
        monkeypatch.setenv("FLUX_KVS_NAMESPACE", "mine")
        assert flux.env["FLUX_KVS_NAMESPACE"] == "mine"
        # That of the job of another instance in which the tests run.
        monkeypatch.setenv("FLUX_KVS_NAMESPACE", "job-1")
        assert "FLUX_KVS_NAMESPACE" not in flux.env
        # All that was on PATH is gone for the programs, too.
        monkeypatch.setenv("PATH", str(tmp_path))
        assert flux.run("echo $PATH").stdout.rstrip().split(":")[2:] == [str(tmp_path)]


def test_programs_find_the_instance_whatever_their_environment(outside: pytest_flux.FluxInstance) -> None:
    command = "echo $A; flux getattr size"
    assert outside.run(command, env={"A": "1"}).stdout == "1\n1\n"
    # Tests may run inside of another instance.
    assert outside.run(command, env={**os.environ, "A": "2", "FLUX_URI": "local:///nowhere"}).stdout == "2\n1\n"
    assert outside.run("flux getattr size", env={**outside.env, "PATH": "/nowhere"}).returncode == 127


@pytest.mark.slow
def test_a_killed_broker_starts_again() -> None:
    with pytest_flux.start(size=2, broker="embedded", exit_timeout=60) as flux:
        broker = flux.brokers[1]
        with pytest.raises(pytest_flux.FluxError, match=rf"broker 1 is already running \(pid {broker.pid}\)"):
            broker.start()
        for _ in range(5):
            broker.kill()
            broker.start()
        flux.wait_status("full")


def test_output_that_is_no_text(outside: pytest_flux.FluxInstance) -> None:
    command = r"printf 'a\377b'"
    assert outside.run(command).stdout == "a\ufffdb"
    assert repr(outside.run(command, text=False).stdout) == r"b'a\xffb'"
    with pytest.raises(UnicodeDecodeError):
        outside.run(command, errors="strict")


def test_broker_handle_outlives_its_instance() -> None:
    with pytest_flux.start(broker="embedded") as flux:
        broker = flux.brokers[0]
        assert broker.is_running
    with pytest.raises(pytest_flux.InstanceError, match="not running"):
        broker.send_signal(0)


def test_the_kvs_namespace_of_an_enclosing_job_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLUX_KVS_NAMESPACE", "job-1234")
    with pytest_flux.start(broker="embedded") as instance:
        instance.kvs.put("a", "1")
        assert instance.kvs.get("a") == b"1"


@pytest.mark.slow
def test_every_wait_has_a_limit(outside: pytest_flux.FluxInstance) -> None:
    job = outside.submit("sleep 100")
    job.wait_event("start")
    outside.settings = dataclasses.replace(outside.settings, timeout=0.3)
    asked: list[Callable[[], object]] = [
        lambda: outside.kvs.put("key", "value"),
        lambda: outside.kvs.put("key", "x" * 10_000_000),
        lambda: outside.getattr("test.unknown"),
        lambda: outside.events("topic"),
        job.cancel,
    ]
    outside.brokers[0].stop()
    try:
        for ask in asked:
            with pytest.raises(TimeoutError, match=r"within 0\.3 s"):
                ask()
    finally:
        outside.brokers[0].cont()
        outside.settings = dataclasses.replace(outside.settings, timeout=60)


class _Late(Exception):
    """What a signal handler raises."""


@pytest.mark.parametrize("step", ["send", "recv"])
def test_exception_of_a_signal_handler_harms_only_the_connection(
    outside: pytest_flux.FluxInstance, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def handle(*_: object) -> None:
        raise _Late

    class Socket:
        """The socket, with a signal between a system call and what the caller does with its result."""

        def __getattr__(self, name: str) -> object:
            return getattr(real, name) if name != step else self.interrupt

        def interrupt(self, argument: object) -> None:
            getattr(real, step)(argument)
            signal.raise_signal(signal.SIGUSR1)

    outside.kvs.put("key", "old")
    client = outside.client
    real = client._socket
    monkeypatch.setattr(client, "_socket", Socket())
    before = signal.signal(signal.SIGUSR1, handle)
    try:
        with pytest.raises(_Late):
            next(outside.kvs.watch("key"))
        with pytest.raises(ConnectionAbortedError, match="open a new one"):
            client.rpc("attr.list")
    finally:
        signal.signal(signal.SIGUSR1, before)
    outside.kvs.put("key", "value")
    assert outside.kvs.get("key") == b"value"


@pytest.mark.slow
def test_limit_of_a_wait_is_for_all_events_together(outside: pytest_flux.FluxInstance) -> None:
    job, end = outside.submit("sleep 100"), time.monotonic() + 9

    def watch() -> None:
        for number, _ in enumerate(outside.client.jobs.watch(job.id, timeout=0.5)):
            assert time.monotonic() < end
            # It is the next event.
            outside.client.jobs.memo(job.id, {"number": number})

    with pytest.raises(TimeoutError, match=r"not complete within 0\.5 s"):
        watch()


def test_wait_status_leaves_no_streaming_request_open(outside: pytest_flux.FluxInstance) -> None:
    """Otherwise, Flux would send a response at every status change until the connection is closed."""
    # On this connection, tests before may still wait for answers.
    outside.lifecycle.close_connection()
    outside.wait_status("full")
    assert outside.client.rpc("attr.list").matchtag == 1
