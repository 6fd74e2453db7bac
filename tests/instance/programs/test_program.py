"""Stand-in programs."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import threading
import time

import pytest

import pytest_flux


@pytest.fixture
def flux():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


@pytest.mark.slow
def test_a_parallel_launch_is_one_call(engine, tmp_path):
    with pytest_flux.start(2, broker=engine, personality="job") as flux:
        solver = flux.program("solver", status=[3, 0], stdout="out\n", stderr=b"err\n", writes={"sub/e.txt": "-3.5"})
        first = flux.submit(["solver", "a b"], num_tasks=4, cwd=tmp_path, env={"A": "1"})
        assert (first.wait(), *first.output()) == (3, b"out\n", b"err\n")
        assert (tmp_path / "sub/e.txt").read_text() == "-3.5"
        assert flux.run("flux run -n4 -l solver", cwd=tmp_path, check=True).stdout == "0: out\n"
        twice = flux.submit("solver && solver", num_tasks=2, cwd=tmp_path)
        assert (twice.wait(), twice.output().stdout) == (0, b"out\nout\n")
        assert [call.job for call in solver.calls] == [first, flux.jobs[1], twice, twice]
        call = solver.calls[0]
        assert (call.argv, call.cwd) == (["solver", "a b"], str(tmp_path))
        assert (call.env["A"], call.env["FLUX_TASK_RANK"]) == ("1", "0")
    assert shutil.which("solver") is None
    assert not os.path.exists(solver.path)


@pytest.mark.slow
def test_in_a_batch_script_and_its_jobs(engine, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/sh\nsolver direct\nflux run -N2 solver step\n")
    with pytest_flux.start(2, broker=engine, timeout=120) as flux:
        solver = flux.program("solver")
        flux.run("flux batch -N2 job.sh", cwd=tmp_path, check=True)
        [batch] = flux.wait_all()
        assert batch.status == "COMPLETED"
        assert [(call.argv[1], call.job) for call in solver.calls] == [("direct", batch), ("step", batch.jobs[0])]


@pytest.mark.slow
def test_killed_and_timed_out_before_it_writes(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        started = threading.Event()
        flux.program("solver", lambda _: started.set(), takes="1h", writes={"result": ""})
        job = flux.submit(["solver"], cwd=tmp_path)
        assert started.wait(60)
        job.kill("INT")
        assert (job.wait(), job.output().stderr) == (128 + signal.SIGINT, b"")
        assert flux.submit(["solver"], cwd=tmp_path, time_limit=0.5).wait().status == "TIMEOUT"
        assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_forked_stand_in_behaves_like_an_executed_one(tmp_path):
    """On a virtual clock, the job shell forks stand-in programs without executing them.

    Their output, files, exit status, recorded calls and response to signals must be the same.
    """
    with pytest_flux.start(2, broker="embedded", clock="manual", personality="job") as flux:
        solver = flux.program(
            "solver", takes="1h", status=[3, -signal.SIGKILL, 0], stdout="out\n", stderr="err\n", writes={"d/e": "1"}
        )
        job = flux.submit(["solver", "a b", "\N{SNOWMAN}"], num_tasks=4, cwd=tmp_path, env={"A": "1"})
        flux.wait_all()
        assert (job.wait(), *job.output(), (tmp_path / "d/e").read_text()) == (3, b"out\n", b"err\n", "1")
        [call] = solver.calls
        assert (call.argv, call.cwd, call.job) == (["solver", "a b", "\N{SNOWMAN}"], str(tmp_path), job)
        assert (call.env["A"], call.env["FLUX_TASK_RANK"]) == ("1", "0")
        crashed = flux.submit([solver.path], cwd=tmp_path)
        flux.wait_all()
        assert crashed.wait() == 128 + signal.SIGKILL
        for name in ("INT", "TERM", "USR1", "PIPE"):
            killed = flux.submit(["solver"], cwd=tmp_path)
            flux.clock.advance("1m")
            killed.kill(name)
            assert (killed.wait(), killed.output().stdout) == (128 + signal.Signals[f"SIG{name}"], b"")


@pytest.mark.parametrize("command", [["solver"], ["sh", "-c", "solver; true"]])
def test_advance_waits_until_the_test_has_answered_a_call(command):
    def answer_slowly(call):
        time.sleep(0.2)
        return {"takes": "1h"}

    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.program("solver", answer_slowly)
        job = flux.submit(command)
        flux.clock.advance("30m")
        flux.wait_all()
        assert job.runtime.total_seconds() == pytest.approx(3600, abs=60)


@pytest.mark.slow
def test_takes_virtual_time(tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.program("solver", takes=["2h", "5h", "1d"], writes={"result": ""})
        job = flux.submit(["solver"], cwd=tmp_path)
        flux.clock.advance("119m")
        assert (job.state, list(tmp_path.iterdir())) == ("RUN", [])
        flux.submit(["solver"], time_limit="3h")
        assert [job.status for job in flux.wait_all()] == ["COMPLETED", "TIMEOUT"]
        assert job.result().t_cleanup - job.result().t_run == pytest.approx(7200, abs=60)
        start = flux.clock.now()
        with flux.clock.follow():
            subprocess.run(["solver"], cwd=tmp_path, check=True)
        assert (flux.clock.now() - start).days == 1


@pytest.mark.slow
def test_subprocesses_with_and_without_environ(flux):
    with flux.environ():
        tool = flux.program("echo", stdout=lambda call: call.argv[1].upper(), status=[0, -signal.SIGSEGV])
        assert subprocess.check_output(["echo", "a"]) == b"A"
    done = subprocess.run(["echo", "b"], capture_output=True, preexec_fn=no_core)
    assert (done.returncode, done.stdout) == (-signal.SIGSEGV, b"B")
    assert [call.job for call in tool.calls] == [None, None]


def no_core():
    import resource

    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


@pytest.mark.slow
def test_a_function_decides_and_may_use_the_instance(flux):
    flux.program("helper", stdout="helped")
    flux.program("driver", lambda call: {"stdout": flux.run(["helper"]).stdout + call.job.name}, status=4)
    job = flux.submit(["driver"], name="!")
    assert (job.wait(), job.output().stdout) == (4, b"helped!")
    flux.program("driver", lambda _: 7)
    assert flux.run(["driver"]).returncode == 7


def test_an_exception_in_a_function_is_raised_at_the_end():
    with pytest.raises(ZeroDivisionError), pytest_flux.start(broker="embedded") as flux:  # noqa: PT012
        flux.program("solver", lambda _: 1 / 0)
        done = flux.run(["solver"])
    assert done.returncode == 126
    assert "ZeroDivisionError" in done.stderr


@pytest.mark.slow
def test_the_instance_exits_before_the_program_is_removed(flux):
    flux.program("solver")
    flux.run("flux shutdown")
    flux.brokers[0].wait()
    shutil.rmtree(flux.rundir, ignore_errors=True)
    flux.kill()
    assert "program-" not in os.environ["PATH"]


def test_a_file_that_cannot_be_written(flux, tmp_path):
    (tmp_path / "out").mkdir()
    flux.program("writer", writes={"out": ""})
    done = flux.run(["writer"], cwd=tmp_path)
    assert done.returncode == 126
    assert "Is a directory: 'out'" in done.stderr


@pytest.mark.parametrize(
    ("name", "how", "message"),
    [
        ("/opt/solver/", {}, "not a valid file name"),
        ("flux", {}, "needs its own flux"),
        ("x", {"returncode": 1}, "did you mean 'status'?"),
        ("x", {"status": [0, 256]}, "status=256: expected an exit code"),
        ("x", {"status": -signal.SIGSTOP}, "deadly signal"),
        ("x", {"status": []}, "at least one value"),
        ("x", {"takes": "soon"}, "takes='soon'"),
        ("x", {"stdout": 3}, "expected str or bytes"),
        ("x", {"writes": "file"}, "mapping from paths to contents"),
    ],
)
def test_mistakes_are_rejected_immediately(flux, name, how, message):
    with pytest.raises((TypeError, ValueError), match=re.escape(message)):
        flux.program(name, **how)
