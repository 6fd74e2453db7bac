"""Nested instances do not repeat the job ids of other instances."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.faults import expire
from pytest_flux.protocol.fluid import FluidGenerator, f58, nested_origin


def test_origins():
    paths = [f"/{f58(jobid)}" for jobid in range(1 << 24, (1 << 24) + 1000)]
    first_ids = {FluidGenerator(*nested_origin(path), 0).generate(0) for path in ["/", *paths]}
    assert (len(first_ids), min(first_ids)) == (1001, 1 << 24)
    assert nested_origin("/ƒ2/ƒ3") == nested_origin("/f2/f3") != nested_origin("/f3")


@pytest.mark.slow
def test_inner_ids_are_unknown_elsewhere_and_the_same_in_each_run(tmp_path):
    runs = []
    for _ in range(2):
        with pytest_flux.start(broker="embedded", clock="manual", conf={"fake-resources": {"nnodes": 2}}) as flux:
            batch = "flux batch -N1 --wrap flux run --output=o-{{id}} flux getattr jobid"
            flux.run(f"{batch}; {batch}", cwd=tmp_path, check=True)
            outer = flux.wait_all()
            inner = [job.jobs[0] for job in outer]
            assert [job.output(text=True, files=True).stdout.strip() for job in inner] == list(map(str, outer))
            assert "unknown" in flux.run(["flux", "jobs", str(inner[0])]).stderr
            runs.append([job.id for job in [*outer, *inner]])
    assert (runs[0], len(set(runs[0])), runs[0][0]) == (runs[1], 4, 1 << 24)


def test_wait_all_names_the_fault_that_ended_the_instance():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.faults.add(expire(at="10m"))
        flux.submit_mock("1h")
        with pytest.raises((ConnectionError, pytest_flux.JobTimeout), match=r"the last fault: expire\("):
            flux.wait_all()
