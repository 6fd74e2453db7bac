"""`job-list`: the order of jobs, and the size of constraints."""

from __future__ import annotations

import pytest

import pytest_flux


def test_jobs_that_start_at_the_same_virtual_time_are_listed_in_the_order_of_submission() -> None:
    with pytest_flux.start(broker="embedded", clock="manual", conf={"fake-resources": {"nnodes": 1}}) as instance:
        jobs = [instance.submit_mock("1h") for _ in range(3)]
        jobs[-1].wait("RUN")
        listed = instance.rpc("job-list.list", {"max_entries": 0, "attrs": []})["jobs"]
        assert [each["id"] for each in listed] == [job.id for job in jobs]


@pytest.mark.slow
def test_a_constraint_may_name_the_fake_nodes_of_all_kinds() -> None:
    kinds = [{"nnodes": 600, "host-prefix": prefix} for prefix in "ab"]
    with pytest_flux.start(broker="embedded", conf={"fake-resources": {"kinds": kinds}}) as instance:
        request = {"max_entries": 0, "attrs": [], "constraint": {"hostlist": ["a[0-599],b[0-599]"]}}
        assert instance.rpc("job-list.list", request) == {"jobs": []}
