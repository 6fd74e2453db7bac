"""A finding goes away if the test follows its remedy. Remedies that other tests follow are not repeated here."""

import ast
import json
from pathlib import Path

import pytest

from pytest_flux.system import process_table
from tests.findings.support import code_of

pytestmark = pytest.mark.slow

REMEDIES = Path(__file__).with_name("remedies.py").read_text()
CONFTEST = """
import json

results = {}

def pytest_runtest_logreport(report):
    outcomes, findings = results.setdefault(report.head_line, ([], []))
    outcomes.append(report.outcome)
    findings += [(each["code"], f"{each['fact']}; {each['remedy']}") for each in getattr(report, "flux_findings", ())]

def pytest_unconfigure(config):
    (config.rootpath / "results.json").write_text(json.dumps(results))
"""


@pytest.mark.parametrize("in_sandbox", [False, pytest.param(True, marks=pytest.mark.needs("bubblewrap"))])
def test_remedies(pytester, run_pytest, in_sandbox):
    pytest.importorskip("time_machine")
    if not process_table.has_proc() or not process_table.read_file("self", "wchan"):
        pytest.skip("needs /proc/PID/wchan")
    tests = [each for each in ast.parse(REMEDIES).body if getattr(each, "name", "").startswith("test_")]
    quotes = {
        each.name: ast.get_docstring(each).strip()
        for each in tests
        if (each.args.args[0].arg == "sandbox") == in_sandbox
    }
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_it=REMEDIES)
    run_pytest("--flux-broker=embedded", "--tb=short", *(f"test_it.py::{name}" for name in quotes))
    results = json.loads(Path("results.json").read_text())
    problems = []
    for name, quote in quotes.items():
        (first, before), (second, after) = results[f"{name}[False]"], results[f"{name}[True]"]
        if "skipped" in first:
            continue
        if not any(code == code_of(name) and quote in text for code, text in before):
            problems.append(f"{name} lacks its remedy: {before}")
        if second != ["passed"] * 3 or after:
            problems.append(f"the remedy has not helped {name}: {second}, {after}")
    assert not problems, "\n".join(problems)
