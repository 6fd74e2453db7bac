"""pytest_flux.start() in programs: with and without a with statement, and in unusual surroundings."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

import pytest_flux
from tests.leaks import wait_for_end


def run(program: str, cwd: Path, **environ: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program],
        cwd=cwd,
        env={**os.environ, **environ},
        capture_output=True,
        text=True,
        errors="backslashreplace",
    )


@pytest.mark.slow
def test_stop_and_end_of_the_program(tmp_path: Path) -> None:
    done = run(
        """
import os, pytest_flux
first = pytest_flux.start(broker="embedded")
second = pytest_flux.start(size=2, broker="embedded")
print(first.submit("echo hi").output().stdout, second)
first.stop()
assert not first.is_running and second.is_running
print(second.rundir, flush=True)
if os.fork() == 0:
    raise SystemExit(0)
os.wait()
assert second.run("flux getattr size").stdout == "2\\n"
""",
        tmp_path,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("b'hi\\n' <FluxInstance size=2, broker='embedded', at local://")
    assert not os.path.exists(done.stdout.split()[-1])


@pytest.mark.slow
def test_ascii_locale(tmp_path: Path) -> None:
    done = run(
        """
import pytest_flux
with pytest_flux.start(broker="embedded") as flux:
    job = flux.submit(["sh", "-c", "printf '\\\\303\\\\244\\\\n'; sleep 100"])
    job.wait_event("start")
    flux.kvs.put("a", "\\u0192")
    assert flux.kvs.get_text("a") == "\\u0192"
    try:
        job.result(0.2)
    except TimeoutError as error:
        print(ascii(str(error).splitlines()[0]))
    print(job.id)
    print(flux.run("echo hi").stdout)
    flux.job(job.id).cancel()
""",
        tmp_path,
        LC_ALL="C",
        PYTHONUTF8="0",
        PYTHONCOERCECLOCALE="0",
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert "hi" in done.stdout


@pytest.mark.slow
def test_deleted_directory(tmp_path: Path) -> None:
    done = run(
        """
import os, pytest_flux
os.mkdir("gone")
os.chdir("gone")
os.rmdir("../gone")
with pytest_flux.start(broker="embedded") as flux:
    try:
        flux.submit("pwd")
    except FileNotFoundError as error:
        print(error)
    print(flux.submit("pwd", cwd="/").output().stdout)
""",
        tmp_path,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == [
        "submit(): the working directory of this process has been deleted; pass cwd=",
        "b'/\\n'",
    ]


@pytest.mark.parametrize(
    ("conf", "told"),
    [
        ("{'queue': {}}", "unknown table 'queue': did you mean 'queues'?"),
        ("{'queues': 1}", "queues=1: expected a table"),
        ("{'queues': {'a': 1}}", "queues.a=1: expected a table"),
        ("{'resource': {'norverify': True}}", "unknown key resource.norverify: did you mean 'noverify'?"),
        ("{'resource': {'noverify': 1}}", "resource.noverify=1: expected true or false"),
        ("{'kvs': {'gc-threshold': True}}", "kvs.gc-threshold=True: expected an integer"),
    ],
)
def test_wrong_configuration(conf: str, told: str) -> None:
    import pytest_flux

    with pytest.raises(pytest_flux.SettingsError) as caught:
        pytest_flux.Settings(conf=eval(conf))
    assert told in str(caught.value)
    pytest_flux.Settings(conf={"a": {"b": 1}, "queues": {"debug": {"requires": ["x"]}}, "rabbit": {"x": 1}})


@pytest.mark.slow
def test_boot_that_times_out_says_how_far_each_rank_got(tmp_path: Path) -> None:
    import pytest_flux

    attrs = {"broker.rc1_path": "sleep 100"}
    with pytest.raises(pytest_flux.InstanceError) as caught:
        pytest_flux.start(size=3, broker="embedded", attrs=attrs, timeout=3)
    lines = str(caught.value).splitlines()
    assert lines[0] == "instance of 3 brokers: not running after 3 s; to wait longer, pass timeout=6"
    assert lines[1] == "rank 0: in state init"
    assert lines[2].startswith("ranks 1-2: ")


@pytest.mark.slow
def test_threads_start_instances_of_their_own(tmp_path: Path) -> None:
    done = run(
        """
import pytest_flux
from concurrent.futures import ThreadPoolExecutor
with ThreadPoolExecutor(4) as threads:
    running = list(threads.map(lambda _: pytest_flux.start(broker="embedded"), range(4)))
while running:
    running.pop().stop()
    assert [flux.getattr("size") for flux in running] == ["1"] * len(running)
""",
        tmp_path,
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
def test_start_after_an_interrupted_one(tmp_path: Path) -> None:
    """After ^C interrupts ``start()``, the next call succeeds with a new fork server.

    If the test process is then killed, the new server also kills the programs that the first server tracked.
    """
    done = run(
        """
import os, signal, psutil, pytest_flux
from pytest_flux.launcher import forkserver

forkserver.keep()
with pytest_flux.start(broker="embedded") as flux:
    print(flux.run("sleep 1000 >&- 2>&- & echo $!").stdout, end="")
# The server does not answer.
os.kill(forkserver.current()._process.pid, signal.SIGSTOP)
signal.signal(signal.SIGALRM, signal.default_int_handler)
signal.setitimer(signal.ITIMER_REAL, 0.5)
try:
    pytest_flux.start(broker="embedded")
except KeyboardInterrupt:
    print("interrupted", psutil.Process().children())
with pytest_flux.start(broker="embedded", timeout=9) as flux:
    print(flux.getattr("size"), flush=True)
os.kill(os.getpid(), signal.SIGKILL)
""",
        tmp_path,
    )
    program, *lines = done.stdout.splitlines()
    assert (done.returncode, lines, done.stderr) == (-signal.SIGKILL, ["interrupted []", "1"], "")
    with contextlib.suppress(psutil.NoSuchProcess):
        assert wait_for_end([psutil.Process(int(program))], 9) == []


def test_interrupted_start_of_the_fork_server(tmp_path: Path) -> None:
    """No child process is left if ^C arrives after the fork of the server, but before Python has stored its pid."""
    done = run(
        """
import signal, sys, psutil, pytest_flux

def interrupt(frame, event, function):
    if event == "c_return" and function.__name__ == "fork_exec":
        sys.setprofile(None)
        signal.raise_signal(signal.SIGINT)

sys.setprofile(interrupt)
try:
    pytest_flux.start(broker="embedded")
except KeyboardInterrupt:
    print("interrupted", psutil.Process().children())
""",
        tmp_path,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "interrupted []\n", "")


@pytest.mark.slow
@pytest.mark.parametrize("personality", ["full", "job"])
def test_forked_child_leaves_the_instance_alone(tmp_path: Path, personality: str) -> None:
    done = run(
        f"""
import os, pytest_flux
with pytest_flux.start(broker="embedded", personality={personality!r}) as flux:
    if os.fork() == 0:
        assert flux.getattr("size") == "1"
        raise SystemExit(0)
    assert os.wait()[1] == 0
    assert os.path.exists(flux.rundir) and flux.submit("true").result().returncode == 0
    flux.brokers[0].pid
""",
        tmp_path,
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
def test_interrupted_stop_kills(tmp_path: Path) -> None:
    done = run(
        """
import os, signal, pytest_flux
flux = pytest_flux.start(broker="embedded", attrs={"broker.rc3_path": "sleep 100"})
rundir = flux.rundir
signal.signal(signal.SIGALRM, signal.default_int_handler)
signal.setitimer(signal.ITIMER_REAL, 0.5)
try:
    flux.stop()
except KeyboardInterrupt:
    print(flux.is_running, os.path.exists(rundir))
""",
        tmp_path,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "False False\n", "")


@pytest.mark.parametrize("place", ["start", "wait_rundir", "dump"])
@pytest.mark.slow
def test_interrupted_start_for_later_runs_leaves_nothing(tmp_path: Path, place: str) -> None:
    """^C during the start of a persistent instance leaves neither a process nor a record in the store.

    Such an instance has no lifeline, so without a record nothing could stop it.
    """
    done = run(
        f"""
import sys
from pytest_flux.instance.rundir_owner import identify
from pytest_flux.instance.settings import Settings
from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry

fronts = []

def interrupt(frame, event, value):
    if event == "return" and frame.f_code.co_name == "start" and isinstance(value, int):
        fronts.append(identify(value))
    if event == "return" and frame.f_code.co_name == {place!r} and fronts:
        sys.setprofile(None)
        raise KeyboardInterrupt

store = InstanceRegistry({str(tmp_path / "store")!r})
sys.setprofile(interrupt)
try:
    store.lease(Settings(broker="embedded"), -1, alone=True)
except KeyboardInterrupt:
    print(store.records(), [front.wait_for_end(9) for front in fronts[:1]])
""",
        tmp_path,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "[] [True]\n", "")


@pytest.mark.slow
def test_instance_has_the_surroundings_of_its_start(tmp_path: Path) -> None:
    done = run(
        """
import os, resource, pytest_flux

def limit_cores(blocks):
    resource.setrlimit(resource.RLIMIT_CORE, (blocks * 512, resource.getrlimit(resource.RLIMIT_CORE)[1]))

def show(flux):
    print(*flux.run("flux exec sh -c 'umask; ulimit -Sc'").stdout.split())
    broker = flux.brokers[0].pid
    print(os.path.basename(os.readlink(f"/proc/{broker}/cwd")), len(os.sched_getaffinity(broker)))

limit_cores(0)
os.umask(0o022)
# The process that forks sessions starts with the first of them.
with pytest_flux.start(broker="embedded") as flux:
    show(flux)
    limit_cores(3)
    os.umask(0o077)
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    os.mkdir("place")
    os.chdir("place")
    with pytest_flux.start(broker="embedded") as other:
        show(other)
    show(flux)
""",
        tmp_path,
    )
    assert done.stderr == ""
    first = ["0022 0", f"{tmp_path.name} {len(os.sched_getaffinity(0))}"]
    assert done.stdout.splitlines() == [*first, "0077 3", "place 1", *first]


@pytest.mark.slow
def test_a_stop_that_times_out_says_so():
    flux = pytest_flux.start(broker="embedded", attrs={"broker.rc3_path": "sleep 1000"})
    flux.settings = dataclasses.replace(flux.settings, timeout=0.2)
    with pytest.raises(pytest_flux.InstanceError, match=r"exit code 137, because it had not stopped after 0\.2 s"):
        flux.stop()
