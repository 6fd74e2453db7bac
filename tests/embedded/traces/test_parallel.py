"""Replays of several policies, each in a process of its own."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.traces import parallel
from pytest_flux.embedded.traces.job import TraceJob

POLICIES = ["fcfs", "easy", "conservative"]
JOBS = [TraceJob(str(number), float(number), 10.0 + number % 7, 1 + number % 4, 30.0) for number in range(50)]


def where(item: int) -> tuple[int, int]:
    print("this does not disturb the answer")
    return item, os.getpid()


@pytest.fixture(autouse=True)
def _processors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parallel, "allowed_cpus", lambda: frozenset({0, 1}))


def test_several_policies() -> None:
    there = pytest_flux.replay(iter(JOBS), 4, policies=POLICIES)
    assert list(there) == POLICIES
    for policy in POLICIES:
        assert there[policy].jobs == pytest_flux.replay(JOBS, 4, policy=policy).jobs
    assert there["fcfs"].jobs != there["easy"].jobs


@pytest.mark.slow
def test_where_functions_run(monkeypatch: pytest.MonkeyPatch) -> None:
    assert len({pid for _, pid in parallel.call_each(where, [1, 2, 3]).values()} - {os.getpid()}) == 3
    here = {1: (1, os.getpid()), 2: (2, os.getpid())}
    # Another process can neither import a lambda, nor what is in the program itself.
    assert parallel.call_each(lambda item: (item, os.getpid()), [1, 2]) == here
    monkeypatch.setattr(where, "__module__", "__main__")
    monkeypatch.setattr("__main__.where", where, raising=False)
    assert parallel.call_each(where, [1, 2]) == here
    monkeypatch.undo()
    monkeypatch.setattr(sys, "executable", "/nowhere")
    assert parallel.call_each(where, [1, 2]) == here
    monkeypatch.undo()
    monkeypatch.setattr(parallel, "allowed_cpus", lambda: frozenset({0}))
    assert parallel.call_each(where, [1, 2]) == here


@pytest.mark.slow
def test_errors() -> None:
    with pytest.raises(TimeoutError, match="timeout=0 seconds"):
        pytest_flux.replay(JOBS, 4, policies=POLICIES, timeout=0)
    with pytest.raises(ChildProcessError, match="killed by signal 9"):
        parallel.call_each(_kill, [1, 2])
    with pytest.raises(ValueError, match=r"policy='fcfs' and policies=.* are mutually exclusive"):
        pytest_flux.replay(JOBS, 4, policy="fcfs", policies=POLICIES)  # type: ignore[call-overload]
    with pytest.raises(ValueError, match="policies='easy': expected a list of policies"):
        pytest_flux.replay(JOBS, 4, policies="easy")


def _kill(item: int) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def _slow_down_the_exit(path: Path) -> None:
    real_exit = os._exit

    def exit_slowly(status: int) -> None:
        with path.open("a") as file:
            file.write("exit\n")
        # Like coverage, which saves its data here, give the other thread time to get here too.
        time.sleep(0.3)
        real_exit(status)

    os._exit = exit_slowly


@pytest.mark.slow
def test_only_one_thread_of_a_worker_exits(tmp_path: Path) -> None:
    paths = [tmp_path / "a", tmp_path / "b"]
    parallel.call_each(_slow_down_the_exit, paths)
    assert [path.read_text() for path in paths] == ["exit\n"] * 2


def _run_forever(item: int) -> None:
    # With PYTHONUNBUFFERED, print() writes the newline separately, and the lines of two processes could mix.
    os.write(2, b"begun\n")
    signal.pause()


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupt_leaves_nothing(number: signal.Signals) -> None:
    program = """\
from tests.embedded.traces import test_parallel
test_parallel.parallel.allowed_cpus = lambda: {0, 1}
test_parallel.parallel.call_each(test_parallel._run_forever, [1, 2, 3])
"""
    folder = Path(__file__).parents[3]
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True) as caller:
        assert caller.stderr is not None
        for _ in range(2):
            assert caller.stderr.readline() == "begun\n"
        caller.send_signal(number)
        # All processes have the other end of the pipe, so it ends with the last of them.
        assert caller.stderr.read().count("Traceback") == (number == signal.SIGINT)
