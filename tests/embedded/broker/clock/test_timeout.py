"""`timeout` measures the time of the instance, and otherwise behaves like GNU's."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess

import pytest

import pytest_flux
from pytest_flux import flux_instance

instance = flux_instance(broker="embedded", clock="manual", scope="module")

STUBBORN = """sh -c 'trap "" TERM; sleep 50m'"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "code", "minutes"),
    [
        ("timeout 10m sleep 50m", 124, 10),
        ("timeout 1h sh -c 'sleep 50m; exit 3'", 3, 50),
        ("timeout 0 sleep 50m", 0, 50),
        ("timeout --preserve-status -sUSR1 600 sleep inf", 128 + signal.SIGUSR1, 10),
        ("timeout --signal KILL 10m sleep 50m", 137, 10),
        ("timeout 10m sh -c 'sleep 50m | cat' | cat", 0, 10),
        (f"timeout 10m {STUBBORN}", 124, 50),
        (f"timeout -k 5m 10m {STUBBORN}", 137, 15),
        ("timeout 20m timeout --foreground 10m sleep 50m", 124, 10),
    ],
)
def test_limits_in_a_job(instance, command, code, minutes):
    job = instance.submit(f"{command}; exit $?")
    instance.clock.advance("2h")
    assert job.wait().returncode == code
    info = job.info()
    assert info["t_cleanup"] - info["t_run"] == minutes * 60


@pytest.mark.slow
def test_a_stand_in_that_takes_too_long():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.program("solver", takes="50m")
        flux.submit("timeout 10m solver")
        flux.submit(["timeout", "1h", "solver"])
        assert [job.returncode for job in flux.wait_all()] == [124, 0]


def test_the_limit_is_real_if_nobody_moves_the_clock(instance):
    assert instance.run("timeout 0.05 tail -f /dev/null").returncode == 124


@pytest.mark.slow
def test_auto_does_not_jump_to_the_limit_of_a_program_that_works():
    with pytest_flux.start(broker="embedded", clock="auto") as flux:
        assert flux.run("timeout 1h /bin/sleep 0.3").returncode == 0
        assert flux.run("timeout 1h flux run sleep 30m").returncode == 0
        assert flux.run("timeout 1h flux run sleep 90m").returncode == 124


@pytest.mark.slow
def test_the_limit_outlives_the_instance():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        command = ["timeout", "0.5", "sh", "-c", "echo; exec tail -f /dev/null"]
        child = subprocess.Popen(command, env=flux.env, stdout=subprocess.PIPE)
        child.stdout.readline()
    with child:
        assert child.wait(60) == 124


def test_signals_are_passed_on(instance):
    command = ["timeout", "1h", "sh", "-c", "trap 'exit 7' TERM; (echo; exec sleep inf) & wait"]
    with subprocess.Popen(command, env=instance.env, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        child.terminate()
        assert child.wait(60) == 7


@pytest.mark.skipif(not os.path.exists("/proc/self/environ"), reason="needs /proc")
def test_the_command_gets_the_same_environment(instance):
    env = {**instance.env, "BASH_FUNC_module%%": "() {  :\n}", "LANG": "C"}
    direct, wrapped = (instance.run([*words, "env", "-0"], env=env).stdout for words in ([], ["timeout", "1h"]))
    assert wrapped == direct


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [
        *("", "5", "soon true", "-s NOPE 5 true", "-x 5 true", "-k", "--help", "--ver 5 true", "-- 60 true"),
        *("60 no-such-command", "60 /dev/null", "60 ./plain", "60 sh -c 'kill -USR1 $$'", "60 sh -c 'yes | head -1'"),
        *("-v 0.05 tail -f /dev/null", "--fore -s9 0.05 tail -f /dev/null", "60 cat"),
    ],
)
def test_like_the_real_command(instance, tmp_path, arguments):
    if not shutil.which("timeout") or "GNU" not in subprocess.getoutput("timeout --version"):
        pytest.skip("needs GNU timeout")
    (tmp_path / "plain").write_text("echo a script\n")
    (tmp_path / "plain").chmod(0o755)
    how = {"shell": True, "input": "text", "text": True, "capture_output": True, "cwd": tmp_path}
    ours, real = (
        subprocess.run(f"exec timeout {arguments}", env={**env, "LC_ALL": "C"}, check=False, **how)
        for env in (instance.env, os.environ)
    )
    assert (ours.returncode, ours.stdout, ours.stderr) == (real.returncode, real.stdout, real.stderr)
