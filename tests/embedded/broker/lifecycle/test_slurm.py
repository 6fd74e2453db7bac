"""The time limit of an enclosing Slurm job, with a stand-in for squeue."""

import os
import time
from types import SimpleNamespace

import pytest

from pytest_flux.embedded.broker.lifecycle import slurm
from pytest_flux.reactor.reactor import Reactor
from tests.embedded.postmortem.instances import RECORDED, shell
from tests.launcher.sessions import DEADLINE

SUBMIT = "flux submit --quiet --urgency=0 -t 1h true"


@pytest.fixture
def squeue(tmp_path):
    """Write the stand-in, and return the environment of a Slurm job."""

    def write(script):
        (tmp_path / "squeue").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "squeue").chmod(0o755)
        return {"PATH": f"{tmp_path}:{os.environ['PATH']}", "SLURM_JOB_ID": "7"}

    return write


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0:00", 0), ("4:59\n", 299), ("1:02:03", 3723), ("2-00:00:01", 172801), ("UNLIMITED", None), ("", None)],
)
def test_time_left(text, seconds):
    assert slurm.parse_time_left(text) == seconds


def test_the_first_job_is_checked_even_if_squeue_is_slow(squeue, tmp_path):
    done = shell(script=f"echo $YOGRT_BACKEND; {SUBMIT}", cwd=tmp_path, environ=squeue("sleep 0.5; echo 5:00"))
    assert (done.code, done.stdout) == (1, "flux\n")
    assert "job duration (1h) exceeds remaining instance lifetime" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "option",
    ["-s1", "--clock=manual", "--conf=fake-resources.nnodes=2", f"--recovery={RECORDED}"],
    ids=lambda x: x[:10],
)
def test_instances_without_the_limit(squeue, tmp_path, option):
    assert shell(option, script=SUBMIT, cwd=tmp_path, environ=squeue("echo 5:00")) == (0, "", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "script"),
    [
        ({"SLURM_ARRAY_JOB_ID": "7", "SLURM_ARRAY_TASK_ID": "2"}, '[ "$2" = --job=7_2 ] || echo 0:30; echo 5:00'),
        ({"SLURM_ARRAY_JOB_ID": "3", "SLURM_ARRAY_TASK_ID": "2"}, '[ "$2" = --job=7 ] && echo 5:00'),
        ({"SQUEUE_PARTITION": "other"}, '[ "$SQUEUE_PARTITION" ] || echo 5:00'),
        ({}, "echo 9:00; echo 5:00"),
    ],
    ids=["last task of an array", "submitted by an array", "filter", "heterogeneous"],
)
def test_the_limit_is_that_of_our_job(squeue, tmp_path, variables, script):
    done = shell(script="flux job timeleft", cwd=tmp_path, environ={**squeue(script), **variables})
    assert 200 < int(done.stdout) <= 300


@pytest.mark.slow
def test_an_empty_answer_is_reported(squeue, tmp_path):
    assert "expected a time from squeue, got ''" in shell(script="true", cwd=tmp_path, environ=squeue("true")).stderr


@pytest.mark.slow
def test_the_limit_does_not_outlast_a_restart(squeue, tmp_path):
    assert shell("-Sstatedir=.", script=SUBMIT, cwd=tmp_path, environ=squeue("echo 5:00")).code == 1
    assert shell("-Sstatedir=.", script=SUBMIT, cwd=tmp_path) == (0, "", "")


@pytest.mark.slow
def test_a_failure_is_reported_but_not_fatal(squeue, tmp_path):
    done = shell(script=SUBMIT, cwd=tmp_path, environ=squeue("echo no such job >&2; exit 1"))
    assert done.code == 0
    assert "time limit of Slurm job '7': squeue failed: no such job" in done.stderr


def test_polling_continues_after_squeue_hangs(squeue, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", squeue(f"test -e {tmp_path}/ready || exec sleep 600; echo 9:00")["PATH"])
    monkeypatch.setenv("YOGRT_BACKEND", "slurm")
    monkeypatch.setattr(slurm, "_TIMEOUT", 0.3)
    monkeypatch.setattr(slurm, "_PERIOD", 0.4)
    reactor, lines, updates = Reactor(), [], []

    def rpc(topic, payload):
        updates.append(payload["expiration"])
        reactor.stop()

    log = SimpleNamespace(write=lambda level, text: lines.append(text))
    limit = slurm.SlurmTimeLimit(reactor, SimpleNamespace(rpc=rpc), log, "7")
    limit.start((tmp_path / "ready").touch)
    reactor.call_later(DEADLINE, reactor.stop)
    reactor.run()
    reactor.close()
    assert updates == [pytest.approx(time.time() + 540, abs=10)]
    assert lines == ["cannot read the time limit of Slurm job '7': squeue did not answer within 0.3 s"]
