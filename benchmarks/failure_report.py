"""How the cost of a failure report grows with the jobs of a test: ``python -m benchmarks.failure_report``.

Half of the jobs have failed, and the others were submitted afterwards and are pending, so each may be a retry. The
cost is the CPU time of pytest's process. The exit code is 1 if it grows faster than the budget allows.
"""

from __future__ import annotations

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

COUNTS = (100, 1000)
BUDGET = 12
"""The most that ten times the jobs may cost."""

KINDS = {"failed test": (False, "default"), "error filter": (True, "error:job-failed")}
"""Whether the test itself passes, and its filter. A report examines a sample of the jobs, a filter all."""

_TEST = """
import pathlib, time

def test_it(flux_instance, request):
    flux_instance.run("flux submit --quiet --cc=1-{half} false && flux queue drain && flux queue stop", check=True)
    flux_instance.run("flux submit --quiet --cc=1-{half} true", check=True)
    end = time.process_time()
    request.addfinalizer(lambda: pathlib.Path("used").write_text(str(time.process_time() - end)))
    assert {passes}
"""


def measure(python: str, kind: str, count: int) -> float:
    """The CPU seconds between the end of a test and its teardown."""
    passes, findings = KINDS[kind]
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "test_it.py").write_text(_TEST.format(half=count // 2, passes=passes))
        command = [python, "-m", "pytest", "--flux-broker=embedded", "--flux-cores=16", f"--flux-findings={findings}"]
        report = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=900).stdout
        # A search that has timed out would look fast.
        if "[job-failed]" not in report or re.search("no-response|not-examined|internal-error", report):
            sys.exit(f"the report is incomplete:\n{report}")
        return float(Path(directory, "used").read_text())


def main() -> None:
    """Print the median for each kind of search and number of jobs, and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose pytest-flux is measured")
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    ratios = []
    for kind in KINDS:
        pairs = [[measure(options.python, kind, count) for count in COUNTS] for _ in range(options.repeats)]
        few, many = map(statistics.median, zip(*pairs, strict=True))
        ratios.append(many / few)
        print(f"{kind:<16}{COUNTS[0]} jobs: {few:.2f} s, {COUNTS[1]} jobs: {many:.2f} s, ratio {many / few:.1f}")
    sys.exit(max(ratios) > BUDGET)


if __name__ == "__main__":
    main()
