"""A short sleep takes virtual time while the test moves the clock, and real time only otherwise."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress

import pytest

from pytest_flux import ClockError, flux_instance
from tests.clock.members import sees_timeouts

pytest.importorskip("time_machine")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

flux = flux_instance(broker="embedded", clock="manual", cores=4)

BUSY = [sys.executable, "-c", "import time\nwhile time.process_time() < 0.5: pass"]


@pytest.fixture
def gated(flux):
    """An instance whose jobs start only when the clock moves."""
    flux.submit_mock(1, cores_per_task=4)
    return flux


def test_limits_apply_beside_a_busy_job(gated):
    gated.program("probe", takes=0.05)
    gated.submit(BUSY)
    gated.submit(["sleep", "0.1"], time_limit=0.05)
    gated.submit(["timeout", "0.1", "probe"])
    assert [job.status for job in gated.wait_all()][2:] == ["TIMEOUT", "COMPLETED"]


def test_only_the_job_that_is_being_killed_sleeps_in_real_time(gated, tmp_path):
    gated.submit("trap 'sleep 0.4; touch saved; exit' ALRM; sleep inf & wait", time_limit=0.05, cwd=tmp_path)
    job = gated.submit(["sleep", "0.2"])
    gated.wait_all()
    assert (job.runtime.total_seconds(), (tmp_path / "saved").exists()) == (0.2, True)


def test_a_handler_in_a_batch_job_may_sleep(flux, tmp_path):
    (tmp_path / "step.sh").write_text("trap 'sleep 0.2; touch saved; exit' ALRM; sleep inf & wait")
    flux.run("flux batch -n1 --wrap flux run -t 1h bash step.sh", cwd=tmp_path, check=True)
    flux.wait_all()
    assert (tmp_path / "saved").exists()


def test_a_job_that_starts_between_two_steps_sleeps_in_virtual_time(flux):
    first = flux.submit_mock("1h", cores_per_task=4)
    job = flux.submit(["sleep", "0.01"])

    def is_over():
        if first.state != "INACTIVE":
            first.cancel()
            time.sleep(0.3)
        return job.state == "INACTIVE"

    flux.clock.run_until(is_over)
    assert job.runtime.total_seconds() == 0.01


def test_a_slow_condition_shortens_no_sleep(gated):
    job = gated.submit("sleep 0.01; sleep 0.01")
    gated.clock.run_until(lambda: time.sleep(0.15) or job.state == "INACTIVE")
    assert job.runtime.total_seconds() == 0.02


@pytest.mark.parametrize(
    "ask",
    [
        lambda clock: clock.advance(0),
        lambda clock: clock.run_until(lambda: True),
        lambda clock: clock.run_until(lambda: False, limit=0),
        lambda clock: clock.run_until(lambda: False, limit=0.01),
        lambda clock: clock.advance(1e-6),
    ],
    ids=["advance", "met", "limit", "small limit", "tiny advance"],
)
def test_a_sleep_ends_while_the_test_polls_a_stopped_clock(flux, ask):
    job, deadline = flux.submit(["sleep", "0.2"]), time.monotonic() + 60
    while job.state != "INACTIVE":
        assert time.monotonic() < deadline
        with suppress(ClockError):
            ask(flux.clock)
        time.sleep(0.03)


@pytest.mark.parametrize(
    "script", ["timeout 0.3 sh -c 'while :; do :; done'", "(sleep 0.3; : >up) & until [ -e up ]; do :; done"]
)
def test_a_busy_job_ends_while_the_test_polls_wait_all(flux, tmp_path, script):
    job, deadline = flux.submit(script, cwd=tmp_path), time.monotonic() + 30
    while job.state != "INACTIVE":
        assert time.monotonic() < deadline
        with suppress(TimeoutError):
            flux.wait_all(timeout=0.2)


@pytest.mark.parametrize("command", [BUSY, ["sh", "-c", "until flux kvs get nokey; do :; done"], ["/bin/sleep", "1"]])
def test_a_timeout_around_real_work_expires_in_real_time(flux, command):
    flux.submit([sys.executable, "-c", "import time\nwhile time.process_time() < 1: pass"])
    job = flux.submit(["timeout", "0.1", *command])
    flux.wait_all()
    assert (job.returncode, job.runtime.total_seconds()) == (124, 0)


@pytest.mark.parametrize(
    ("command", "line"),
    [
        ("batch", '"$1" work.py & pid=$!; (sleep 0.1; kill $pid) & wait $pid'),
        ("submit", 'set -m; "$1" work.py & pid=$!; (sleep 0.1; kill $pid) & wait $pid'),
        ("submit", '"$1" work.py & pid=$!; ( (sleep 0.1; kill $pid) & ); wait $pid'),
        ("submit", '(sleep 0.1; kill $$) & exec "$1" work.py'),
        ("submit", 'set -m; (sleep 0.1; kill $$) & exec "$1" work.py'),
        ("submit", 'set -m; "$1" work.py & pid=$!; ( (sleep 0.1; kill $pid) & ); wait $pid'),
    ],
    ids=["plain", "job control", "detached", "exec", "job control and exec", "job control and detached"],
)
def test_a_watchdog_beside_real_work_fires_in_real_time(flux, tmp_path, command, line):
    (tmp_path / "work.py").write_text("import time\nwhile time.process_time() < 1.5: pass")
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\n{line}\n")
    script = ["bash", "job.sh"] if command == "submit" else ["job.sh"]
    flux.run(["flux", command, "-n1", *script, sys.executable], cwd=tmp_path, check=True)
    assert [job.returncode for job in flux.wait_all()] == [143]


@pytest.mark.skipif(not sees_timeouts(), reason="needs /proc/PID/syscall")
@pytest.mark.parametrize("wait", ["time.sleep(1.5)", "select.select([], [], [], 1.5)"])
def test_a_watchdog_of_a_real_wait_does_not_wait_for_another_job(flux, tmp_path, wait):
    other = "import os, time\nwhile not os.path.exists('fired'): assert time.process_time() < 5"
    flux.submit([sys.executable, "-c", other], cwd=tmp_path)
    # The start of Python must not count as work beside the sleep.
    script = 'mkfifo ready; (read x <ready; sleep 0.1; : >fired; kill $$) & exec "$0" -c "$1"'
    program = f"import select, time; open('ready', 'w').close(); {wait}"
    flux.submit(["sh", "-c", script, sys.executable, program], cwd=tmp_path)
    assert [job.returncode for job in flux.wait_all()] == [0, 143]


def test_a_sleep_beside_a_waiting_step_stays_virtual(gated, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/sh\nflux run sleep 105 & sleep 100; sleep 0.2; sleep 10; wait\n")
    gated.run("flux batch -n1 job.sh", cwd=tmp_path, check=True)
    gated.submit(["sh", "-c", 'sleep 100.1; "$@"', "sh", *BUSY])
    assert gated.wait_all()[1].runtime.total_seconds() == 110.2


def test_the_error_of_a_condition_survives_the_end_of_the_instance(flux):
    clock, start = flux.clock, flux.clock.now()
    flux.submit_mock("1h")

    def condition():
        if clock.now() > start:
            flux.kill()
            raise KeyError

    with pytest.raises(KeyError):
        clock.run_until(condition)


def test_a_sleep_ends_after_run_until(flux):
    job, start = flux.submit("sleep 3600; sleep 0.1"), flux.clock.now()
    flux.clock.run_until(lambda: flux.clock.now() > start)
    job.wait(timeout=1.9)


def test_a_handler_may_wait_for_the_sleep_of_another_job(flux_instance_factory, tmp_path):
    pytest.importorskip("time_machine")
    flux = flux_instance_factory(broker="embedded", clock="manual", cores=2, conf={"exec": {"kill-timeout": "1.9s"}})
    for name in ("question", "answer"):
        os.mkfifo(tmp_path / name)
    flux.submit("read x <>question; sleep 0.05; echo 1<>answer", cwd=tmp_path)
    job = flux.submit("trap 'echo >question; read x <answer; : >saved; exit' TERM; sleep inf & wait", cwd=tmp_path)
    with flux.clock.follow():
        time.sleep(1)
        job.cancel()
        flux.wait_all()
    assert (tmp_path / "saved").exists()


def test_find_does_not_execute_a_link_to_itself(flux, tmp_path):
    (tmp_path / "find").symlink_to(shutil.which("find", path=flux.env["PATH"]))
    env = {**flux.env, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    subprocess.run(["find", ".", "-maxdepth", "0", "-exec", "true", ";"], env=env, timeout=30, check=True)
