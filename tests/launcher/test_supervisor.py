"""Sessions that are interrupted, at any place, in any way: in order if that is possible, and with nothing left."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time

import psutil
import pytest

from pytest_flux.launcher.signal_pipe import COPY_INTERVAL
from tests.launcher.sessions import DEADLINE, PROMPT, Session, Start, start

__all__ = ["start"]

FOREVER = "exec tail -f /dev/null"
# A process that has left group, session and parent. The broker waits until it has.
DAEMON = (
    "mkfifo fifo-$PMI_RANK;(setsid sh -c 'echo > fifo-'$PMI_RANK'; exec tail -f /dev/null' &);read x < fifo-$PMI_RANK"
)


def wait_for_brokers(session: Session, size: int) -> None:
    for _ in range(size):
        session.stdout.line()


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["front", "supervisor"])
def test_nothing_survives_when_a_part_is_killed(start: Start, victim: str) -> None:
    session = start("-s3", broker=f"{DAEMON}; echo ready; {FOREVER}")
    wait_for_brokers(session, 3)
    supervisor = session.supervisor
    begin = time.monotonic()
    os.kill(session.process.pid if victim == "front" else supervisor, signal.SIGKILL)
    ended = session.end(PROMPT)
    assert time.monotonic() - begin < PROMPT
    if victim == "front":
        assert ended == (-signal.SIGKILL, "", "")
    else:
        assert ended.code == 137
        assert ended.stderr == f"flux-start: supervisor (pid {supervisor}) Killed: killed all brokers\n"


@pytest.mark.slow
def test_front_kills_the_programs_beside_the_instance_of_a_dead_supervisor(start: Start) -> None:
    # They do not descend from the front. Unlike an embedded broker, this one does not kill them either.
    session = start("-s1", broker=f"echo $FLUX_START_URI; {FOREVER}")
    uri = session.stdout.line()
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, env={**os.environ, "FLUX_START_URI": uri}) as beside,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as bystander,
    ):
        os.kill(session.supervisor, signal.SIGKILL)
        assert session.end().code == 137
    assert (beside.returncode, bystander.returncode) == (-signal.SIGKILL, 0)


def test_nothing_survives_when_the_group_is_killed(start: Start) -> None:
    # As test runners do. The supervisor is not in the group, and cleans up.
    session = start("-s2", broker=f"{DAEMON}; echo ready; {FOREVER}", new_group=True)
    wait_for_brokers(session, 2)
    os.killpg(session.process.pid, signal.SIGKILL)
    session.end(PROMPT)


@pytest.mark.slow
def test_nothing_survives_the_end_of_the_lifeline(start: Start) -> None:
    reader, writer = os.pipe()
    code = (
        "from pytest_flux.launcher.session import run_session; from pytest_flux.launcher.spec import LaunchSpec;"
        "from pytest_flux.launcher.engine import Engine; import sys;"
        f"sys.exit(run_session(LaunchSpec(size=2), Engine('system', './b', {{}}), lifeline={reader}))"
    )
    (start.directory / "b").write_text(f"#!/bin/sh\necho ready; {FOREVER}\n")
    (start.directory / "b").chmod(0o755)
    session = start.command([sys.executable, "-c", code], {}, pass_fds=[reader])
    os.close(reader)
    wait_for_brokers(session, 2)
    os.close(writer)
    assert session.end(PROMPT).code == 137


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_signal_is_passed_to_rank_0_which_ends_the_others(start: Start, signum: int) -> None:
    # Other ranks than 0 wait for rank 0's word.
    broker = (
        "mkfifo fifo-$PMI_RANK\n"
        "if [ $PMI_RANK = 0 ]; then\n"
        '  for n in TERM INT HUP; do trap "echo SIG$n; echo > fifo-1; exit 9" $n; done\n'
        "fi\n"
        "echo ready; while ! read x < fifo-$PMI_RANK; do :; done; echo $PMI_RANK ended"
    )
    session = start("-s2", broker=broker)
    wait_for_brokers(session, 2)
    session.signal(signum)
    ended = session.end()
    assert ended.stdout == f"{signal.Signals(signum).name}\n1 ended\n"
    assert ended.code == 128 + signum
    assert ended.stderr.endswith("exited with rc=9\n")


def test_others_are_signalled_when_rank_0_dies_of_it(start: Start) -> None:
    session = start("-s3", broker=f"echo ready; {FOREVER}")
    wait_for_brokers(session, 3)
    session.signal(signal.SIGTERM)
    ended = session.end()
    assert ended.code == 143
    assert ended.stderr.count("Terminated\n") == 3


def test_stop_ends_the_wait_for_a_dead_broker(start: Start) -> None:
    # Like a real broker in the PMI barrier, rank 1 hears nothing but its PMI connection.
    broker = """import os, signal
if os.environ["PMI_RANK"] == "1":
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
os.write(1, b"ready\\n")
os.read(int(os.environ["PMI_FD"]), 1)
"""
    session = start("-s2", broker=broker, interpreter="/usr/bin/env python3")
    wait_for_brokers(session, 2)
    session.signal(signal.SIGTERM)
    ended = session.end()
    assert ended.code == 143
    assert "killed" not in ended.stderr


@pytest.mark.slow
def test_second_signal_kills(start: Start) -> None:
    session = start("-s2", broker="trap 'echo caught' TERM; echo ready; while :; do sleep 0.01; done")
    wait_for_brokers(session, 2)
    session.signal(signal.SIGTERM)
    assert session.stdout.line() == "caught"
    # A lower number: any other would be taken for a copy if it came at once.
    session.signal(signal.SIGINT)
    ended = session.end(PROMPT)
    assert ended.code == 143
    assert ended.stderr.startswith("flux-start: SIGINT while stopping: killed rank 0-1\n")


def test_copy_of_a_signal_is_not_a_second_one(start: Start) -> None:
    session = start("-s1", broker="trap 'echo caught; exit 0' TERM; echo ready; while :; do sleep 0.01; done")
    wait_for_brokers(session, 1)
    for _ in range(3):
        session.signal(signal.SIGTERM)
    ended = session.end()
    assert ended == (143, "caught\n", "")


@pytest.mark.slow
def test_brokers_that_do_not_end_are_killed_after_the_exit_timeout(start: Start) -> None:
    broker = f"trap '' TERM; {DAEMON}; echo ready; {FOREVER}"
    session = start("-s2", "--test-exit-timeout=0.2s", broker=broker)
    wait_for_brokers(session, 2)
    session.signal(signal.SIGTERM)
    ended = session.end(PROMPT)
    assert ended.code == 143
    assert ended.stderr.startswith("flux-start: No broker exited in time after SIGTERM: killed rank 0-1\n")


def test_signal_before_anything_is_started_prevents_it(start: Start) -> None:
    session = start("-s1", broker="echo started")
    # Stopped at once, it gets the signal when it continues, whatever it has got to do by then.
    session.signal(signal.SIGTERM)
    assert session.end().code in (-signal.SIGTERM, 143)


def test_nohup_is_respected(start: Start) -> None:
    os.mkfifo(start.directory / "fifo")

    def ignore_hangup() -> None:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)

    session = start("-s1", broker="echo ready; read x < fifo", before=ignore_hangup)
    wait_for_brokers(session, 1)
    session.signal(signal.SIGHUP)
    (start.directory / "fifo").write_text("\n")
    assert session.end().code == 0


@pytest.mark.slow
def test_supervisor_that_does_not_answer_is_killed(start: Start) -> None:
    # The broker fills the pipe of stderr, so the supervisor blocks when it reports the second signal.
    broker = """import contextlib, os, signal
signal.signal(signal.SIGTERM, signal.SIG_IGN)
os.set_blocking(2, False)
with contextlib.suppress(BlockingIOError):
    while True:
        os.write(2, b"x" * 512)
os.set_blocking(2, True)
os.write(1, b"ready\\n")
signal.pause()
"""
    session = start("-s1", broker=broker, interpreter="/usr/bin/env python3")
    wait_for_brokers(session, 1)
    supervisor = psutil.Process(session.supervisor)
    deadline = time.monotonic() + DEADLINE
    while supervisor.is_running():
        assert time.monotonic() < deadline
        session.signal(signal.SIGTERM)
        time.sleep(2 * COPY_INTERVAL)
    assert session.stderr.line().endswith(f"supervisor (pid {supervisor.pid}) Killed: killed all brokers")
    # A signal that is still pending ends the front after its cleanup.
    assert session.end().code in (137, -signal.SIGTERM)
