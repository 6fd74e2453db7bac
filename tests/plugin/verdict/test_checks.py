"""Every check applies to the right test, however that test has got its instance and has ended it."""

import itertools
import json
import re
from pathlib import Path

import pytest

import pytest_flux
from tests.findings.support import avoids, produces
from tests.plugin.verdict import cells

pytestmark = pytest.mark.slow

EVIDENCE = {
    "job": r"\[job-failed\] is an error|error:job-failed.* could not be checked",
    "rejection": r"\[rejected-submission\] is an error|error:rejected-submission.* could not be checked",
    "bypass": r"\[stand-in-bypassed\] is an error|error:stand-in-bypassed.* could not be checked",
    "condition": r"<lambda> is false|conditions of faults.always\(\) could not be checked",
    "fault": r"never happened",
    "stand_in": r"ValueError",
    "crash": r"exited with code|InstanceError",
}
"""For each check, its trace in the failure or in a notice."""

LATE, SILENT = "the last test of the fixture gets the report", "no test gets a report"
REPEATED = "the right test gets the report, and so does the next one"
EXCEPTIONS = [
    ("condition-(steps|wide_start)-shutdown", REPEATED, "start() first stops the lost run, and cannot check either"),
    ("fault-steps-.*|fault-wide_start-(teardown|shutdown)", LATE, "the fault may still happen in a later test"),
    ("crash-(steps|wide_start)-(teardown|shutdown)", LATE, "a broker may be restarted, so only the stop judges it"),
    ("crash-.*-kill", SILENT, "kill() promises to report no error"),
]
"""Patterns for cells, each with its result and the reason."""

CONFTEST = """
import json

def pytest_runtest_logreport(report):
    notices = [each["fact"] for each in getattr(report, "flux_findings", ())]
    with open("reports", "a") as file:
        print(json.dumps([report.nodeid, report.outcome, "\\n".join([report.longreprtext, *notices])]), file=file)
"""


def run_cells(pytester, run_pytest, table, *options):
    """Return a line for each cell whose result is not the expected one."""
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(cells=Path(cells.__file__).read_text(encoding="utf-8"))
    for number, cell in enumerate(table):
        pytester.makepyfile(**{f"test_{number:02}": f"import cells\nglobals().update(cells.make_cell{cell})"})
    run_pytest("--tb=line", *options)
    reports = [json.loads(line) for line in (pytester.path / "reports").read_text().splitlines()]
    problems = []
    for number, cell in enumerate(table):
        name = "-".join(cell)
        wrong, correct = (
            [each[1:] for each in reports if each[0] == f"test_{number:02}.py::TestCell::test_{test}"]
            for test in ("wrong", "correct")
        )
        result = judge(EVIDENCE[cell[0]], wrong, correct)
        expected = next((result for pattern, result, _ in EXCEPTIONS if re.fullmatch(pattern, name)), "right")
        # After `flux shutdown`, rank 0 may still answer the last check, and then there is no report to repeat.
        if result != expected and (result, expected) != ("right", REPEATED):
            problems.append(f"{name}: {result}: {wrong} {correct}")
    return problems


def judge(evidence, wrong, correct):
    is_reported = any(re.search(evidence, text) for _, text in wrong)
    has_passed = [outcome for outcome, _ in correct] == ["passed"] * 3
    if any(re.search(evidence, text) for _, text in correct):
        return REPEATED if is_reported else LATE
    if not has_passed:
        return "the correct test has not passed"
    return "right" if is_reported else SILENT


@produces("not-examined")
@avoids("not-examined")
@pytest.mark.parametrize("way", cells.WAYS)
def test_our_own_instances(pytester, run_pytest, way):
    table = list(itertools.product(cells.MISTAKES, [way], cells.ENDINGS))
    assert run_cells(pytester, run_pytest, table, "--flux-broker=embedded") == []


def test_an_attached_instance(pytester, run_pytest, engine):
    # Its brokers are not ours to judge or to shut down. Its rejections get one notice for the whole run.
    checks = [name for name in cells.MISTAKES if name not in ("crash", "rejection")]
    table = list(itertools.product(checks, ["private", "reused", "steps"], ["teardown", "stop", "kill"]))
    with pytest_flux.start(broker=engine) as flux:
        problems = run_cells(
            pytester, run_pytest, [("rejection", "private", "stop"), *table], f"--flux-uri={flux.uri}"
        )
    assert problems == []
