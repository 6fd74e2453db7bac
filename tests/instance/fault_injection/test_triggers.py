"""When conditions are called, and what they may return."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.clock.conditions import is_true
from pytest_flux.faults import Broken, drain, preempt

SITE = {"broker": "embedded", "clock": "manual", "conf": {"fake-resources": {"nnodes": 2}}}


async def coroutine(_=None):
    return False


@pytest.mark.parametrize(
    "make",
    [coroutine, lambda: (each for each in ()), lambda: map(bool, ()), lambda: [True, False], lambda: coroutine],
)
def test_values_that_are_always_true_are_rejected(make):
    with pytest.raises(TypeError, match=r"^here: the condition returned .*, which is always true: \w"):
        is_true(make(), "here")


def test_other_values_have_their_own_truth():
    assert [is_true(value, "") for value in ([], [0], [True], None, "a", 0)] == [0, 1, 1, 0, 1, 0]


def test_each_kind_of_condition_is_checked():
    with pytest_flux.start(**SITE) as flux:
        with pytest.raises(TypeError, match=r"run_until\(\): "):
            flux.clock.run_until(coroutine)
        with pytest.raises(TypeError, match=r"drain\(when=\): "):
            flux.faults.add(drain(rank=0, when=coroutine))
        with pytest.raises(TypeError, match=r"always\(\): "):  # noqa: PT012 - the first check may happen in either
            flux.faults.always(coroutine)
            flux.faults.check()


@pytest.mark.slow
@pytest.mark.parametrize("command", ["flux submit solver", "flux batch -N2 --wrap flux run solver"])
def test_the_launch_of_a_stand_in_is_an_event(command, tmp_path):
    with pytest_flux.start(**SITE) as flux:
        solver = flux.program("solver", takes="1h")
        flux.faults.add(preempt(job=1, when=lambda _: solver.calls))
        flux.run(command, cwd=tmp_path, check=True)
        [job] = flux.wait_all()
        assert (job.wait().fatal_exception, job.runtime.total_seconds() < 60) == ("preempt", True)


def inner_job_runs(flux):
    return any(inner.state == "RUN" for job in flux.jobs for inner in job.jobs)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["true", "sleep 10m"])
def test_inner_mock_jobs_cause_events(first, tmp_path):
    with pytest_flux.start(**SITE) as flux:
        flux.faults.add(preempt(job=1, when=inner_job_runs))
        flux.run(["flux", "batch", "-N2", "--wrap", f"{first}; flux run --mock=1h true"], cwd=tmp_path, check=True)
        [job] = flux.wait_all()
        assert (job.wait().fatal_exception, job.jobs[0].runtime.total_seconds() < 60) == ("preempt", True)


def test_a_condition_that_is_false_only_while_a_stand_in_runs():
    with pytest.raises(Broken), pytest_flux.start(**SITE) as flux:  # noqa: PT012 - it is raised in any of these calls
        solver, start = flux.program("solver", takes="1h"), flux.clock.now()
        flux.faults.always(lambda _: not solver.calls or (flux.clock.now() - start).total_seconds() > 60)
        flux.submit(["solver"])
        flux.wait_all()


@pytest.mark.parametrize("reason", ["mine", ""])
def test_a_node_that_the_test_has_drained_with_update_stays_drained(engine, reason):
    with pytest_flux.start(2, broker=engine) as flux:
        flux.faults.add(drain(rank="0-1"))
        flux.run(f"flux resource drain --update 1 {reason}", check=True)
        for _ in range(2):
            flux.faults.end()
            assert {ranks: each["reason"] for ranks, each in flux.resources["drain"].items()} == {"1": reason}
            flux.faults.add(drain(rank="0-1"))
