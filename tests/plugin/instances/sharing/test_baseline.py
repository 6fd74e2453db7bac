"""What a fixture of wide scope leaves in the baseline of an instance."""

from __future__ import annotations

from pytest_flux.plugin.instances.sharing.state import Facts, State


def state(jobs: dict[int, int], inactive: tuple[int, ...] = ()) -> State:
    facts = Facts()
    facts.jobs = {jobid: {"id": jobid, "state": value} for jobid, value in jobs.items()}
    facts.inactive = list(inactive)
    return State(facts, {})


def test_jobs_of_an_ended_fixture_are_forgotten_although_they_go_on() -> None:
    before, after = state({1: 8}), state({1: 8, 2: 8, 3: 8})
    now = state({1: 16, 2: 16, 4: 8}, inactive=(3, 5))
    now.undo_facts(before, after, now.facts)
    assert list(now.facts.jobs) == [1, 4]
    assert now.facts.inactive == [5]
