"""What the examination of a passing test with many jobs costs: ``python -m benchmarks.examination OTHER_PYTHON``.

Compares the CPU time of pytest's process with that of the pytest-flux which is installed for another interpreter.
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

JOBS = {"mock": "--setattr=exec.test.run_duration=0.001s solver", "real": "true"}

_TEST = """
import pathlib, time

def test_it(flux_instance, request):
    flux_instance.program("notify")
    flux_instance.run("flux submit --quiet --cc=1-{count} {job} && flux queue drain && notify", check=True)
    end = time.process_time()
    request.addfinalizer(lambda: pathlib.Path("used").write_text(str(time.process_time() - end)))
"""


def measure(python: str, job: str, count: int, findings: str) -> float:
    """The CPU seconds between the end of a test that has one stand-in, and its teardown."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "test_it.py").write_text(_TEST.format(count=count, job=job))
        options = ["--flux-broker=embedded", "--flux-cores=16", f"--flux-findings={findings}"]
        subprocess.check_output([python, "-m", "pytest", *options], cwd=directory, timeout=900)
        return float(Path(directory, "used").read_text())


def main() -> None:
    """Print the medians and their ratio for each kind of job, filter and number of jobs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other_python")
    parser.add_argument("--jobs", type=int, nargs="+", default=[1000, 4000])
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    print(f"{'':<30}{'ours':>8}{'other':>8}{'ratio':>8}")
    for kind, findings, count in itertools.product(JOBS, ["default", "error:job-failed"], options.jobs):
        pairs = [
            [measure(python, JOBS[kind], count, findings) for python in (sys.executable, options.other_python)]
            for _ in range(options.repeats)
        ]
        ours, other = map(statistics.median, zip(*pairs, strict=True))
        print(f"{count:>5} {kind:<6}{findings:<18}{ours:>6.2f} s{other:>6.2f} s{ours / other:>8.2f}")


if __name__ == "__main__":
    main()
