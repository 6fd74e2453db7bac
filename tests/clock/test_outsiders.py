"""Under follow(processes=True), the clock never silently jumps past a timeout that it can see."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
import warnings

import psutil
import pytest

from pytest_flux import ClockError, start
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.system import process_table
from pytest_flux.system.optional_features import open_pidfd
from tests.leaks import wait_for_end
from tests.shell import PYTHON

pytest.importorskip("time_machine")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

DRIVER = """
import subprocess, sys
try:
    subprocess.run(["sleep", "1h"], timeout=600, capture_output=True)
except subprocess.TimeoutExpired:
    sys.exit(3)
"""


@pytest.fixture
def flux(tmp_path, monkeypatch):
    (tmp_path / "driver.py").write_text(DRIVER)
    monkeypatch.chdir(tmp_path)
    with start(broker="embedded", clock="manual") as flux, flux.environ():
        yield flux


@pytest.fixture
def impatient(flux, monkeypatch):
    """Any process that holds the clock fails the test at once."""
    with subprocess.Popen([sys.executable, "-c", "import select; select.select([0], [], [])"], stdin=-1) as child:
        while real_sleep.has_timeout(child.pid, child.pid) is None:
            if not process_table.read_file(child.pid, "syscall") or os.uname().machine != "x86_64":
                pytest.skip("cannot see the system calls of other processes")
            time.sleep(0.01)
    monkeypatch.setattr(
        "pytest_flux.clock.driving.slow_time.SlowTime._is_hopeless", lambda self, *_: self._arbiter.waited > 1
    )
    return flux


@pytest.mark.parametrize("python", ["PYTHONPATH=$PWD/lib {}", "env -u PYTHONPATH {}", "{} -I", "{} -E"])
def test_python_joins_without_our_pythonpath(flux, python):
    with flux.clock.follow(processes=True):
        job = flux.submit(f"{python.format(PYTHON)} driver.py", cwd=os.getcwd())
        flux.wait_all()
    assert (job.result().exit_code, job.runtime.total_seconds()) == (3, pytest.approx(600, abs=60))


def test_pytest_does_not_warn_if_it_joins_without_our_pythonpath(flux, tmp_path):
    (tmp_path / "test_date.py").write_text("import time\ndef test_date(): assert time.gmtime().tm_year == 2000")
    with flux.clock.follow(processes=True):
        result = flux.run([sys.executable, "-I", "-m", "pytest", "test_date.py"], check=True)
    assert "PytestAssertRewriteWarning" not in result.stdout + result.stderr


def test_python_that_cannot_join_holds_the_clock(impatient):
    with impatient.clock.follow(processes=True), pytest.raises(ClockError, match=r"-S driver.py.*has not joined"):
        subprocess.run([sys.executable, "-S", "driver.py"], check=False)


def test_python_of_an_earlier_job_holds_the_clock(impatient, tmp_path):
    os.mkfifo("started")
    impatient.submit(f"echo > started; exec {PYTHON} driver.py", cwd=tmp_path)
    (tmp_path / "started").read_text()
    with impatient.clock.follow(processes=True), pytest.raises(ClockError, match=r"driver.py.*inside this block"):
        time.sleep(7200)


DAEMON = """
import os, time
if pid := os.fork():
    print(pid)
else:
    os.close(1)
    time.sleep(600)
"""


def test_a_daemon_of_an_earlier_block_holds_the_clock(impatient):
    with impatient.clock.follow(processes=True):
        pid = int(subprocess.check_output([sys.executable, "-c", DAEMON]))
    try:
        with (
            impatient.clock.follow(processes=True),
            pytest.raises(ClockError, match=f"process {pid} .*has not joined"),
        ):
            time.sleep(7200)
    finally:
        os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize(
    "command",
    ["/usr/bin/timeout 600 sleep 1h; true", "perl -e '$SIG{ALRM} = sub { exit 3 }; alarm 600; system q(sleep 1h)'"],
    ids=["timeout", "perl"],
)
def test_a_jump_past_an_alarm_is_reported(flux, command):
    if not shutil.which(command.split()[0]):
        pytest.skip(f"needs {command.split()[0]}")
    with pytest.warns(UserWarning, match="has a handler for SIGALRM") as caught, flux.clock.follow(processes=True):
        subprocess.run(command, shell=True, check=True)
    assert sum("SIGALRM" in str(each.message) for each in caught) == 1


@pytest.mark.parametrize(
    "command", [["/usr/bin/timeout", "600", "sleep", "1h"], ["bash", "-c", "trap : EXIT; sleep 1h"]]
)
def test_guards_and_traps_are_not_reported(flux, command):
    with warnings.catch_warnings(record=True) as caught, flux.clock.follow(processes=True):
        warnings.simplefilter("always", UserWarning)
        subprocess.run(command, check=True)
    assert [str(each.message) for each in caught if "SIGALRM" in str(each.message)] == []


@pytest.mark.parametrize(
    "script",
    ["flock lock sleep 1h & flock lock sleep 1h; wait", "touch log; tail -f log & sleep 2h; kill $!"],
    ids=["flock", "tail"],
)
def test_time_jumps_while_a_program_waits_for_a_file(flux, impatient, script, monkeypatch):
    monkeypatch.setattr(
        "pytest_flux.clock.driving.slow_time.SlowTime._is_hopeless", lambda self, *_: self._arbiter.waited > 20
    )
    with flux.clock.follow(processes=True):
        begin = time.time()
        subprocess.run(["bash", "-c", script], check=True)
        assert time.time() - begin == pytest.approx(7200, abs=60)


def test_a_wait_for_a_lock_with_a_timeout_holds_the_clock(impatient):
    script = "exec 3>lock; flock 3; (sleep 1h &); exec flock -w 600 lock true"
    with impatient.clock.follow(processes=True), pytest.raises(ClockError, match="flock -w 600"):
        subprocess.run(["bash", "-c", script], check=False)


@pytest.mark.parametrize("launcher", ["flux start", "flux start -s2", "flux run flux start"])
def test_an_instance_that_a_tool_starts_shares_the_clock(flux, launcher):
    with flux.clock.follow(processes=True):
        begin = time.time()
        result = flux.run(f"{launcher} flux run {PYTHON} driver.py")
        assert (result.returncode, time.time() - begin) == (3, pytest.approx(600, abs=90))


def test_an_instance_that_the_test_starts_has_its_own_time(flux):
    with flux.clock.follow(processes=True), start(broker="embedded") as other:
        assert float(other.rpc("attr.get", {"name": "broker.starttime"})["value"]) > 1.7e9


SOCKET_TIMEOUT = """
import socket, struct, subprocess
ours, theirs = socket.socketpair()
ours.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 600, 0))
subprocess.Popen(["sleep", "1h"], stdout=theirs)
ours.recv(9)
"""


def test_a_timeout_in_a_socket_option_holds_the_clock(impatient):
    with impatient.clock.follow(processes=True), pytest.raises(ClockError, match="input from a socket"):
        subprocess.run([sys.executable, "-c", SOCKET_TIMEOUT], check=False)


def test_sleep_without_the_environment_of_the_instance_says_so(impatient):
    with impatient.clock.follow(processes=True), pytest.raises(ClockError, match="keep PYTEST_FLUX_CLOCK"):
        subprocess.run(
            ["env", "-i", f"PATH={os.environ['PATH']}", f"PYTEST_FLUX_PYTHON={sys.executable}", "sleep", "1h"],
            check=False,
        )


STARTS_DAEMON = """
import psutil, pytest_flux
with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow(processes=True):
    pid = int(flux.run("(sleep 1h; sleep 1h) >/dev/null 2>&1 & echo $!").stdout)
    print(pid, psutil.Process(pid).ppid(), flush=True)
    input()
"""


def test_outside_pytest_a_daemon_is_killed_when_the_instance_stops():
    """In a test, it ends at the teardown instead."""
    command = [sys.executable, "-c", STARTS_DAEMON]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as script:
        pid, parent = map(int, script.stdout.readline().split())
        daemon = psutil.Process(pid)
        if parent != 1:
            daemon.kill()
        script.communicate(b"\n")
    if parent != 1:
        pytest.skip("a subreaper adopts our orphans")
    assert wait_for_end([daemon], 30) == []


WAITS_FOR_CHILD = """
import os, subprocess, time
vars(os).pop("pidfd_open", None)
for _ in range(5):
    time.sleep(3600)
    started = time.time()
    subprocess.run(["/bin/sleep", "0.01"])
    print(time.time() - started < 60)
"""


def test_time_does_not_jump_past_the_exit_of_a_child_in_a_python_without_pidfd_open(flux):
    """conda-forge's Python lacks that function."""
    if (descriptor := open_pidfd(os.getpid())) is None:
        pytest.skip("the system has no pidfd")
    os.close(descriptor)
    with flux.clock.follow(processes=True):
        job = flux.submit([sys.executable, "-c", WAITS_FOR_CHILD])
        time.sleep(10 * 3600)
    assert job.output(text=True).stdout == "True\n" * 5


def test_timeout_without_the_environment_of_the_instance_is_reported(impatient):
    impatient.program("solver", takes="1h")
    # Without its environment, `timeout` is only killed after the error if it is our own child.
    command = f'exec env -i PATH="$PATH" PYTEST_FLUX_PYTHON={PYTHON} timeout 10m solver'
    with impatient.clock.follow(processes=True), pytest.raises(ClockError, match="keep PYTEST_FLUX_CLOCK"):
        impatient.run(command)


def test_python_without_the_environment_of_the_instance_is_reported(flux):
    flux.program("solver", takes="1h")
    command = f'env -i PATH="$PATH" {PYTHON} -c "import os; os.system(\'solver\')"; true'
    with pytest.warns(UserWarning, match="sees the real time"), flux.clock.follow(processes=True):
        flux.run(command)


def test_a_task_can_drive_the_clock(flux):
    begin = flux.clock.now()
    assert flux.run("flux run flux clock follow sleep 2h").returncode == 0
    assert (flux.clock.now() - begin).total_seconds() == pytest.approx(7200, abs=60)
