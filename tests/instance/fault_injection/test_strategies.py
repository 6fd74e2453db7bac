"""The days that Hypothesis generates aim at the work.

Its choices change from release to release, so these tests leave wide margins, and expect no particular day.
"""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import Phase, given, seed, settings

import pytest_flux
from pytest_flux.faults import drain, kill, lose, preempt, refuse, time_out


def explore(strategy, count, fails=lambda _: False):
    """Return the days that Hypothesis generates, until one of them fails."""
    days = []

    @seed(1)
    @settings(max_examples=count, database=None, deadline=None, phases=[Phase.generate])
    @given(strategy)
    def run(day):
        days.append(day)
        if fails(day):
            raise ZeroDivisionError

    with suppress(ZeroDivisionError):
        run()
    return days


def ended_jobs(day):
    return {fault.job for fault in day.faults if isinstance(fault, (kill, preempt, time_out)) and fault.at is None}


def test_most_days_end_one_of_the_first_jobs():
    days = explore(pytest_flux.bad_days(), 200)
    assert sum(bool(ended_jobs(day) & {1, 2, 3}) for day in days) > len(days) / 2
    assert len(set(days)) > len(days) / 2
    assert len({type(fault) for day in days for fault in day.faults}) == 9


def test_a_bug_that_needs_two_faults():
    def fails(day):
        return ended_jobs(day) and any(isinstance(fault, refuse) and fault.after_job for fault in day.faults)

    assert any(map(fails, explore(pytest_flux.bad_days(), 1000, fails)))


def test_limits_are_kept():
    for day in explore(pytest_flux.bad_days(jobs=1, most=2, within=0, size=2, faults=[kill, lose]), 30):
        assert 1 <= len(day.faults) <= 2
        for fault in day.faults:
            assert (fault.at, set(fault.jobs) - {1}, getattr(fault, "rank", 1)) == (None, set(), 1)


def test_fake_nodes_are_hit():
    days = explore(pytest_flux.bad_days(size=1, conf={"fake-resources": {"nnodes": 100}}, faults=[drain, lose]), 100)
    assert {fault.rank for day in days for fault in day.faults} == {0, 1, 2, 3}


@pytest.mark.parametrize("keywords", [{"jobs": 0}, {"most": 0}, {"faults": ["kill"]}, {"faults": [lose], "size": 1}])
def test_invalid_keywords(keywords):
    with pytest.raises((TypeError, ValueError), match=r"^bad_days\(\): "):
        pytest_flux.bad_days(**keywords)
