"""What the comparison counts as a break."""

from tests.releases.comparison.suite import find_breaks


def test_only_a_lost_pass_is_a_break():
    before = {"same": "passed", "skip": "passed", "fail": "passed", "gone": "passed", "new": "failed", "x": "skipped"}
    after = {"same": "passed", "skip": "skipped", "fail": "failed", "new": "passed", "x": "failed"}
    assert find_breaks(before, after) == {"skip": "skipped", "fail": "failed", "gone": "missing"}
