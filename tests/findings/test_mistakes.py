"""Each mistake gets its own code first, and a similar test without the mistake does not get that code."""

import json
from pathlib import Path

import pytest

from pytest_flux.system import process_table
from tests.findings.support import MISTAKES, code_of, mistakes

CONFTEST = """
import json

found = {}

def pytest_runtest_logreport(report):
    found[report.head_line] = [each["code"] for each in getattr(report, "flux_findings", ())]

def pytest_unconfigure(config):
    (config.rootpath / "found.json").write_text(json.dumps(found))
"""


@pytest.mark.slow
def test_mistakes(pytester, run_pytest):
    pytest.importorskip("time_machine")
    if not process_table.has_proc() or not process_table.read_file("self", "wchan"):
        pytest.skip("needs /proc/PID/wchan")
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_it=MISTAKES.read_text())
    run_pytest("--flux-broker=embedded", "--tb=line")
    found = json.loads(Path("found.json").read_text())
    assert {name: found[f"{name}[True]"][:1] for name in mistakes()} == {name: [code_of(name)] for name in mistakes()}
    assert [name for name in mistakes() if code_of(name) in found[f"{name}[False]"]] == []
    assert [name for name, codes in found.items() if "internal-error" in codes] == ["test_internal_error[True]"]
