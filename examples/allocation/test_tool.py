"""Test a tool that runs inside an allocation, restarts a killed step, and stops before its time is up."""

import pytest
import tool

from pytest_flux.faults import kill

pytestmark = pytest.mark.flux(conf={"fake-resources": {"nnodes": 100, "cores-per-node": 8}}, clock="manual")


@pytest.mark.flux_faults(kill(step=2, at="25m"))
def test_an_hour_with_a_crash(flux_instance):
    solver = flux_instance.program("solver", takes="20m")
    with flux_instance.allocation(nodes=4, time_limit="1h") as job, flux_instance.clock.follow():
        left = tool.simulate(["a", "b", "c", "d"])
    assert job.status == "COMPLETED"
    assert [call.argv[1] for call in solver.calls] == ["a", "b", "b"]
    assert [(step.nodes, step.status) for step in job.jobs] == [(4, "COMPLETED"), (4, "FAILED"), (4, "COMPLETED")]
    assert left == ["c", "d"]
