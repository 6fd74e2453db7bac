"""Test a tool that runs inside an allocation, polls its steps, restarts a failed one, and stops in time."""

import pytest
import tool

from pytest_flux.faults import kill, lose

pytestmark = pytest.mark.flux(conf={"fake-resources": {"nnodes": 100, "cores-per-node": 8}}, clock="manual")

# Steps stay in each state for longer than the tool's interval between polls, so that it meets them all.
WAITS = {"pytest-flux": {"state-wait": "4m"}}


@pytest.mark.flux_faults(kill(step=2, after="5m"))
def test_crash_and_time_limit(flux_instance):
    solver = flux_instance.program("solver", takes="10m")
    with flux_instance.allocation(nodes=4, time_limit="90m", conf=WAITS) as job, flux_instance.clock.follow():
        left = tool.simulate(["a", "b", "c", "d"])
    assert job.status == "COMPLETED"
    assert [call.argv[1] for call in solver.calls] == ["a", "b", "b"]
    assert [(step.nodes, step.status) for step in job.jobs] == [(4, "COMPLETED"), (4, "FAILED"), (4, "COMPLETED")]
    assert left == ["c", "d"]


@pytest.mark.flux_faults(lose(step=1, after="5m", lasts=None))
def test_node_failure(flux_instance):
    flux_instance.program("solver", takes="10m")
    with flux_instance.allocation(nodes=4, time_limit="90m", conf=WAITS) as job, flux_instance.clock.follow():
        left = tool.simulate(["a"])
    assert job.status == "COMPLETED"
    assert [(step.nodes, step.status) for step in job.jobs] == [(4, "FAILED"), (3, "COMPLETED")]
    assert left == []
