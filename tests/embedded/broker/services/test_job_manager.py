"""`job-manager`: requests about more jobs than one round of the reactor handles."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.protocol.job_state import ACTIVE, PENDING


@pytest.mark.slow
@pytest.mark.parametrize("states", [ACTIVE, PENDING], ids=["active", "pending"])
def test_no_job_starts_while_all_are_canceled(states: int) -> None:
    node = {"nnodes": 1, "cores-per-node": 8}
    with pytest_flux.start(broker="embedded", conf={"fake-resources": node}) as instance:
        running = instance.submit_mock("1h")
        running.wait("RUN")
        # This job keeps the smaller ones behind it from starting.
        instance.submit_mock("1h", tasks=8)
        small = [instance.submit_mock("1h") for _ in range(110)]
        small[-1].wait("SCHED")
        request = {"dry_run": False, "userid": -1, "states": states, "severity": 0, "type": "cancel"}
        assert instance.rpc("job-manager.raiseall", request)["count"] == 111 + (states == ACTIVE)
        listed = instance.rpc("job-list.list", {"max_entries": 0, "attrs": ["t_run"]})["jobs"]
        assert [each["id"] for each in listed if "t_run" in each] == [running.id]
