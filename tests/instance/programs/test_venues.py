"""A parallel job is one launch, in whichever instance it runs."""

import shlex

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


@pytest.fixture
def first(engine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker=engine) as flux:
        yield flux


@pytest.fixture
def second(first, engine):
    with pytest_flux.start(broker=engine, size=2) as flux:
        yield flux


@pytest.mark.parametrize("command", ["solver", "env -i {path}"])
def test_the_jobs_of_another_instance(first, second, command):
    solver = first.program("solver", status=[0, 3], stdout="done\n")
    results = [second.run(f"flux run -N2 {command.format(path=shlex.quote(solver.path))}") for _ in range(2)]
    assert [(each.returncode, each.stdout) for each in results] == [(0, "done\n"), (3, "done\n")]
    assert [call.job for call in solver.calls] == list(second.wait_all())


def test_a_step_in_another_instance(first, second):
    solver = first.program("solver")
    second.run("flux alloc -N2 flux run -N2 solver", check=True)
    assert [call.job for call in solver.calls] == list(second.wait_all()[0].jobs)


@pytest.mark.parametrize("is_in_job", [False, True])
def test_the_jobs_of_an_instance_that_the_tool_starts(first, is_in_job):
    solver = first.program("solver", status=[0, 3])
    script = "flux run -N2 solver; echo $?; flux run -N2 solver; echo $?"
    command = ["flux", "start", "-s2", "sh", "-c", script]
    done = first.run(["flux", "run", *command] if is_in_job else command, check=True)
    assert done.stdout == "0\n3\n"
    assert [call.job for call in solver.calls] == [first.jobs[0] if is_in_job else None] * 2


def test_a_launch_takes_its_time_on_the_clock_of_its_job():
    with pytest_flux.start(broker="embedded") as first, pytest_flux.start(broker="embedded", clock="manual") as other:
        first.program("solver", takes="2h")
        other.submit(["solver"])
        [job] = other.wait_all()
        assert job.runtime.total_seconds() == pytest.approx(7200, abs=30)


def test_check_knows_the_stand_ins_of_another_instance(first, second):
    first.program("solver")
    with pytest.raises(pytest_flux.JobFailed, match="it has a stand-in, but PATH was replaced"):
        second.submit(["/bin/sh", "-c", "PATH=/nonexistent; solver"]).check()
