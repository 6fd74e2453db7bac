"""The cost of whole tests with stand-ins: ``python -m benchmarks.stand_in_costs PYTHON...``.

Runs each test with each interpreter in turn, so these may have other versions of pytest-flux. One test computes in
Python inside a stand-in's function. The others create 100 and 1,000 stand-ins, and run one of them in a job. A test
counts from its setup to the end of its teardown, and its CPU time includes that of the brokers and jobs.
"""

from __future__ import annotations

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

TESTS = {"function": "Python code in a function", "few": "100 stand-ins", "many": "1,000 stand-ins"}

SOURCE = """
import json, pathlib, resource, time
import pytest, pytest_flux
from poll_cost import cpu_seconds

# Each stand-in has three descriptors.
resource.setrlimit(resource.RLIMIT_NOFILE, (min(resource.getrlimit(resource.RLIMIT_NOFILE)[1], 8192),) * 2)

@pytest.fixture(scope="session")
def warm():
    with pytest_flux.start(broker="embedded") as flux:
        flux.program("solver")
        flux.submit(["solver"]).check()

@pytest.fixture(scope="module", autouse=True)
def measure(warm):
    wall, cpu = time.perf_counter(), cpu_seconds()
    yield
    pathlib.Path("result").write_text(json.dumps([time.perf_counter() - wall, cpu_seconds() - cpu]))

def simulate(call):
    def step(number):
        return number * number

    for _ in range(10):
        sum(step(number) for number in range(500_000))
        time.sleep(0.001)

def test_function(flux_instance):
    flux_instance.program("solver", simulate)
    flux_instance.submit(["solver"]).check()

@pytest.mark.parametrize("count", [100, 1000], ids=["few", "many"])
def test_count(flux_instance, count):
    programs = [flux_instance.program(f"tool{number}") for number in range(count)]
    flux_instance.submit(["tool0"]).check()
    assert len(programs[0].calls) == 1
"""


def measure(python: str, test: str) -> list[float]:
    """Return the wall and CPU seconds of one test, in a new process."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "test_cost.py").write_text(SOURCE)
        shutil.copy(Path(__file__).with_name("poll_cost.py"), directory)
        command = [python, "-m", "pytest", "-q", "-k", test, "--flux-broker=embedded", "--flux-timeout=600"]
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(done.stdout + done.stderr)
        return list(json.loads(Path(directory, "result").read_text()))


def main() -> None:
    """Print the medians for each interpreter."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pythons", nargs="*", default=[sys.executable], metavar="PYTHON")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--only", choices=TESTS, action="append")
    arguments = parser.parse_args()
    for test in arguments.only or TESTS:
        rounds = [[measure(python, test) for python in arguments.pythons] for _ in range(arguments.repeats)]
        print(TESTS[test])
        for python, samples in zip(arguments.pythons, zip(*rounds, strict=True), strict=True):
            wall, cpu = map(statistics.median, zip(*samples, strict=True))
            print(f"{wall:8.2f} s wall {cpu:8.2f} s CPU  {python}", flush=True)


if __name__ == "__main__":
    main()
