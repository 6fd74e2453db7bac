"""How evidence is added to a report."""

import pytest

from pytest_flux.plugin.verdict.evidence import Evidence, Position


def make_report(sections=()):
    return pytest.TestReport("test.py::test", ("test.py", 0, "test"), {}, "failed", None, "call", list(sections))


def test_sections_are_ordered_by_position_and_then_as_they_were_added():
    report, evidence = make_report([("stdout", "out"), ("log", "text")]), Evidence()
    evidence.add_section(Position.LOGS, "rank 0", "")
    evidence.add_section(Position.FINDINGS, "second", "")
    evidence.add_section(Position.FINDINGS, "a third", "")
    evidence.add_section(Position.CIRCUMSTANCES, "first", "")
    evidence.write_to(report)
    assert [title for title, _ in report.sections] == ["first", "second", "a third", "stdout", "log", "rank 0"]
    assert ("stdout", "out") in report.sections


def test_data_extends_that_of_the_report():
    report = make_report()
    for text in ("earlier", "later"):
        evidence = Evidence()
        evidence.add_to_summary("title", text)
        evidence.write_to(report)
    assert report.flux_summary == [("title", "earlier"), ("title", "later")]
