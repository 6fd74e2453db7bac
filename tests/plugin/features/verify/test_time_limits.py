"""A step must fit into the time that its allocation has left at the site."""

import pytest

from pytest_flux.plugin.features.verify.judge import ALLOCATED, REJECTED, Answer
from pytest_flux.plugin.features.verify.time_limits import TimeLimits, limits_of, time_left, within
from tests.plugin.features.verify.submissions import make_submission

ACCEPTED = Answer(ALLOCATED, {})


def test_time_left_at_the_site():
    step = make_submission(age=100, time_left=5000)
    assert time_left(step, TimeLimits(here=3600, there=1800)) == (5000, 1700)
    # The test has extended the allocation, as it could at the site.
    assert time_left(step, TimeLimits(here=3600, there=3600)) == (5000, 5000)


def test_a_job_without_a_limit_gets_a_default_or_the_rest():
    with_default = Answer(ALLOCATED, {"duration": 30})
    assert limits_of(make_submission(), ACCEPTED, with_default, TimeLimits(500, 400)) == (500, 30)


@pytest.mark.parametrize(("duration", "outcome"), [(0, ALLOCATED), (59, ALLOCATED), (60, REJECTED), (61, REJECTED)])
def test_a_step_must_be_shorter_than_the_rest(duration, outcome):
    step = make_submission(system={"duration": duration})
    ours, theirs = within(TimeLimits(here=3600, there=60), step, ACCEPTED, ACCEPTED)
    assert (ours.outcome, theirs.outcome) == (ALLOCATED, outcome)
