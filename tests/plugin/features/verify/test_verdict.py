"""``--flux-verify``: which answers of an older Flux count as a disagreement."""

from __future__ import annotations

import pytest

from pytest_flux.plugin.features.verify.judge import ALLOCATED, DENIED, REJECTED, Answer
from pytest_flux.plugin.features.verify.verdict import Comparison
from pytest_flux.protocol.resource_set import resources_from_config
from tests.plugin.features.verify.submissions import make_submission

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
    submission = make_submission(policy=policy)
    verdict = Comparison("flux-core", False, []).verdict(submission, submission.site, ours, theirs, (0, minor, 0))
    assert (bool(verdict.disagreement), bool(verdict.unchecked)) == (disagrees, not disagrees)
