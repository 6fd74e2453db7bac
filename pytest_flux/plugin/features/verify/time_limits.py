"""Check that a step fits into the time that its allocation has left.

A real Flux compares a job's time limit with the wall clock, which has no relation to the moment of the submission in
the test. So the judges have no end, and we apply this one rule to the time limits that they have given the jobs.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from pytest_flux.plugin.features.verify.judge import REJECTED, Answer
from pytest_flux.plugin.features.verify.submissions import Submission
from pytest_flux.protocol.duration import format_duration

_EXCEEDS = "exceeds remaining instance lifetime"


class TimeLimits(NamedTuple):
    """Seconds in the test, and at the site."""

    here: float = math.inf
    there: float = math.inf


def time_left(step: Submission, allocation: TimeLimits) -> TimeLimits:
    """The rest of an allocation's time limit when a step was submitted."""
    # With equal limits, the test's instance knows best: the test may have extended the allocation.
    there = step.time_left if allocation.here == allocation.there else allocation.there - step.age
    return TimeLimits(step.time_left, there)


def limits_of(submission: Submission, ours: Answer, theirs: Answer, left: TimeLimits) -> TimeLimits:
    """The time limit of a job. Without one of its own, it gets the rest of its instance's."""
    return TimeLimits(_duration(submission, ours) or left.here, _duration(submission, theirs) or left.there)


def within(left: TimeLimits, step: Submission, ours: Answer, theirs: Answer) -> tuple[Answer, Answer]:
    """Turn the answers of the judges into those of instances that have only this much time left."""
    if _EXCEEDS in step.error:
        ours = Answer(REJECTED, {}, reason=step.error)
    duration = _duration(step, theirs)
    # An exact fit is possible only on a virtual clock, where starting an instance takes no time.
    if duration and duration >= left.there:
        asked, rest = (format_duration(max(0.0, seconds), digits=2) for seconds in (duration, left.there))
        theirs = Answer(REJECTED, {}, reason=f"job duration ({asked}) {_EXCEEDS} ({rest})")
    return ours, theirs


def _duration(submission: Submission, answer: Answer) -> float:
    duration = (submission.system | answer.defaults).get("duration")
    return duration if answer.outcome != REJECTED and isinstance(duration, (int, float)) else 0.0
