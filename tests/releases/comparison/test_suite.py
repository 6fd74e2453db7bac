"""What the comparison counts as a break."""

from tests.releases.comparison.__main__ import loses_only_failures
from tests.releases.comparison.suite import find_breaks


def test_only_a_lost_pass_is_a_break():
    before = {"same": "passed", "skip": "passed", "fail": "passed", "gone": "passed", "new": "failed", "x": "skipped"}
    after = {"same": "passed", "skip": "skipped", "fail": "failed", "new": "passed", "x": "failed"}
    assert find_breaks(before, after) == {"skip": "skipped", "fail": "failed", "gone": "missing"}


def test_a_corrected_project_keeps_all_but_its_failures():
    before = ["a call passed", "b setup failed", "exit code 1"]
    assert loses_only_failures(before, ["a call passed", "instance 1", "b call passed", "exit code 1"])
    assert not loses_only_failures(before, ["a call failed", "b call passed", "exit code 1"])
    assert not loses_only_failures(before, ["a call passed", "b call passed", "exit code 3"])
