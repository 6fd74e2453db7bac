"""`sleep` in jobs and child processes waits on the instance's clock."""

from __future__ import annotations

import os
import signal
import subprocess
from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.environment.clock_socket import SLEEP_DIRECTORY, VARIABLE, with_clock

instance = flux_instance(size=2, broker="embedded", clock="manual", scope="module")


def runtime(job):
    info = job.info()
    return info["t_cleanup"] - info["t_run"]


@pytest.mark.slow
def test_advance_waits_for_tasks_that_are_starting(instance):
    job = instance.submit("sleep 1h; sleep 29m 60", nodes=2, num_tasks=2, time_limit="2h")
    instance.clock.advance("3h")
    assert job.wait() == 0
    assert runtime(job) == 5400


@pytest.mark.slow
def test_a_time_limit_kills_the_sleep(instance):
    job = instance.submit(["sleep", "2h"], time_limit="1h")
    instance.clock.advance("1h")
    assert job.wait().status == "TIMEOUT"
    assert instance.clock.next_event() is None


def test_a_sleep_ends_in_real_time_if_nobody_moves_the_clock(instance):
    begin = instance.clock.now()
    assert instance.submit(["sleep", "0.05"]).wait() == 0
    assert instance.clock.now() == begin


def test_a_signal_handler_can_sleep_while_its_job_is_killed(instance):
    job = instance.submit("trap 'sleep 0.05; echo saved; exit' ALRM TERM; sleep inf & wait", time_limit="1h")
    instance.clock.advance("1h")
    job.wait()
    assert job.output().stdout == b"saved\n"


@pytest.mark.slow
def test_advance_does_not_wait_for_a_task_that_computes(instance):
    job = instance.submit("while :; do :; done", time_limit="1h")
    instance.clock.advance("1h")
    assert job.wait().status == "TIMEOUT"


@pytest.mark.slow
def test_run_until_does_not_jump_over_a_real_wait(instance):
    job = instance.submit("/bin/sleep 0.3; sleep 30m", time_limit="1h")
    instance.clock.run_until(lambda: job.state == "INACTIVE")
    assert job.wait() == 0
    assert 1800 <= runtime(job) < 1900


@pytest.mark.slow
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_signals_kill_it_silently(instance, signum):
    def restore_signal():
        signal.signal(signum, signal.SIG_DFL)

    command = ["sleep", "1h"]
    with subprocess.Popen(command, env=instance.env, stderr=subprocess.PIPE, preexec_fn=restore_signal) as child:  # noqa: PLW1509
        while instance.clock.next_event() is None:
            assert child.poll() is None
        child.send_signal(signum)
        assert (child.communicate()[1], child.returncode) == (b"", -signum)


@pytest.mark.parametrize("operands", [[], ["soon"], ["1_0"], ["nan"], ["-1"]])
def test_invalid_operands_are_left_to_the_real_command(instance, operands):
    ours, real = (
        subprocess.run(["sleep", *operands], env=env, capture_output=True, check=False)
        for env in (instance.env, os.environ)
    )
    assert (ours.returncode, ours.stderr) == (real.returncode, real.stderr)


def test_a_fake_sleep_of_the_user_comes_first(tmp_path):
    clock = {VARIABLE: "/somewhere"}
    assert with_clock({"PATH": f"{tmp_path}:/bin"}, clock)["PATH"] == f"{tmp_path}:{SLEEP_DIRECTORY}:/bin"
    (tmp_path / "sleep").write_text("#!/bin/sh\n")
    assert with_clock({"PATH": f"{tmp_path}:/bin"}, clock)["PATH"] == f"{tmp_path}:{SLEEP_DIRECTORY}:/bin"


@pytest.mark.parametrize("line", ["#!/usr/bin/coreutils --coreutils-prog-shebang=sleep", "#!/bin/busybox"])
def test_the_sleep_of_a_single_binary_is_not_a_fake(tmp_path, line):
    (tmp_path / "sleep").write_text(f"{line}\n")
    environ = with_clock({"PATH": f"{tmp_path}:/bin"}, {VARIABLE: "/somewhere"})
    assert environ["PATH"] == f"{SLEEP_DIRECTORY}:{tmp_path}:/bin"
    assert with_clock(environ, environ) == environ


@pytest.mark.slow
def test_another_instance_does_not_inherit_the_clock(instance):
    with instance.environ(), pytest_flux.start(broker="embedded") as other:
        assert VARIABLE not in other.env
        assert other.submit(f'test -z "${VARIABLE}"').wait() == 0


@pytest.mark.slow
def test_auto_jumps_over_a_sleep_but_not_over_real_work():
    with pytest_flux.start(broker="embedded", clock="auto") as instance:
        begin = instance.clock.now()
        assert instance.submit("sleep 1d; /bin/sleep 0.2; sleep 1d", time_limit="49h").wait() == 0
        assert timedelta(days=2) < instance.clock.now() - begin < timedelta(days=2, minutes=5)


@pytest.mark.slow
def test_housekeeping_sleeps_on_the_clock():
    conf = {"job-manager": {"housekeeping": {"command": ["sleep", "5m"]}}}
    with pytest_flux.start(broker="embedded", clock="manual", conf=conf) as instance:
        begin = instance.clock.now().timestamp()
        jobs = [instance.submit_mock("1h", nodes=1, exclusive=True) for _ in range(3)]
        instance.clock.advance("1d")
        assert [job.info()["t_run"] - begin for job in jobs] == [0, 3900, 7800]


@pytest.mark.slow
def test_advance_waits_for_housekeeping_that_has_exited_unnoticed():
    """A background child keeps the command's output open, so the broker notices the exit late."""
    conf = {"job-manager": {"housekeeping": {"command": ["sh", "-c", "/bin/sleep 0.2 &"]}}}
    with pytest_flux.start(broker="embedded", clock="manual", conf=conf) as instance:
        begin = instance.clock.now().timestamp()
        jobs = [instance.submit_mock("1h", nodes=1, exclusive=True) for _ in range(2)]
        instance.clock.advance("1d")
        assert [job.info().get("t_run") for job in jobs] == [begin, begin + 3600]
