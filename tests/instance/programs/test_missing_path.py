"""The notice about a job that finds its stand-in although it has no PATH."""

import os

import pytest

import pytest_flux
from tests.findings.support import avoids, produces, recorded

pytestmark = pytest.mark.slow


@produces("job-without-path")
@pytest.mark.parametrize("settings", [{}, {"clock": "auto", "conf": {"fake-resources": {"nnodes": 2}}}])
def test_each_stand_in_is_reported_once(settings):
    with recorded() as found, pytest_flux.start(broker="embedded", **settings) as flux:
        solver, mesher = flux.program("my-solver"), flux.program("my-mesher")
        flux.run("flux run '--env=-*' my-solver && flux run '--env=-*' my-solver", check=True)
        flux.run("flux alloc -n1 flux run --env=-PATH my-mesher", check=True)
    assert [(each.code, each.job) for each in found] == [
        ("job-without-path", program.calls[0].job.id) for program in (solver, mesher)
    ]
    assert "has no PATH, so Flux would not find the real my-solver" in found[0].fact


@avoids("job-without-path")
def test_jobs_that_have_a_path_or_need_none_are_not_reported():
    with recorded() as found, pytest_flux.start(broker="embedded") as flux:
        solver, *others = map(flux.program, ("my-solver", "uniq", "./app"))
        for command in (solver.path, "uniq", "./app", "true", f"--env=PATH={os.defpath} my-solver"):
            flux.run(f"flux run '--env=-*' {command}", check=True)
        assert [len(program.calls) for program in (solver, *others)] == [2, 1, 1]
    assert found == []
