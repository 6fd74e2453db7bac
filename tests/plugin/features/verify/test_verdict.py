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


@pytest.mark.parametrize(("declared", "has_hint"), [("0.92.0", True), ("0.88.1", False)])
def test_a_disagreement_says_if_the_brokers_are_of_different_releases(declared, has_hint):
    submission = make_submission()
    submission.site = submission.site._replace(version=declared)
    comparison = Comparison("flux-core", False, [])
    verdict = comparison.verdict(submission, submission.site, TOO_LARGE, Answer(REJECTED, {}), (0, 88, 0))
    assert "embedded broker: accepted, but denied" in verdict.disagreement
    assert ('set pytest-flux.flux-version = "0.88.0"' in verdict.disagreement) == has_hint
