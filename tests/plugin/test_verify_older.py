"""``--flux-verify``: which answers of an older Flux count as a disagreement."""

from __future__ import annotations

import json

import pytest

from pytest_flux.client.jobspec import from_command
from pytest_flux.protocol.resource_set import resources_from_config
from pytest_flux.protocol.signed_jobspec import sign_none
from pytest_flux.verify.judge import ALLOCATED, DENIED, REJECTED, Answer
from pytest_flux.verify.site import Site
from pytest_flux.verify.submissions import Submission
from pytest_flux.verify.verdict import Comparison

TOO_LARGE = Answer(DENIED, {}, reason="unsatisfiable request")


def allocated(cores):
    return Answer(ALLOCATED, {}, cores, allocation=resources_from_config([{"hosts": "a", "cores": cores}]))


@pytest.mark.parametrize(
    ("minor", "policy", "ours", "theirs", "disagrees"),
    [
        (69, None, allocated("0"), Answer(DENIED, {}, reason="no resource type 'gpu'"), False),
        (69, None, allocated("0"), TOO_LARGE, True),
        (69, "first", allocated("0"), TOO_LARGE, True),
        (69, None, TOO_LARGE, Answer(REJECTED, {}), False),
        (88, None, TOO_LARGE, Answer(REJECTED, {}), True),
        (69, "first", allocated("0"), allocated("1"), False),
        (88, "first", allocated("0"), allocated("1"), True),
        (69, None, allocated("0"), allocated("1"), True),
        (69, "first", allocated("0"), allocated("0-1"), True),
    ],
)
def test_a_difference_is_a_disagreement_or_not_checked(minor, policy, ours, theirs, disagrees):
    site = Site({}, None, "a", policy, has_banks=False)
    request = {"J": sign_none(json.dumps(from_command(["true"])).encode(), 0), "urgency": 16, "flags": 0}
    entry = {"request": json.dumps(request), "role": "owner", "leniencies": [], "age": 0, "time_left": 0}
    submission = Submission(json.dumps({**entry, "error": "", "parents": "", "log": "", "jobid": 1}), site)
    verdict = Comparison("flux-core", False, []).verdict(submission, site, ours, theirs, (0, minor, 0))
    assert (bool(verdict.disagreement), bool(verdict.unchecked)) == (disagrees, not disagrees)
