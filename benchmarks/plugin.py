"""What the plugin costs: with an instance for each test, and with one for all.

Run as ``python -m benchmarks.plugin [--system PATH-OF-FLUX] [--tests N]``. Without a real Flux its rows are left out.
Times are what pytest itself reports of each test (setup, call and teardown together), at the median; of two runs that
are compared, each is repeated in turn.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

_CONFTEST = """
import json, time, pytest

took = {}

@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_protocol(item):
    before = time.perf_counter()
    yield
    took[item.nodeid] = time.perf_counter() - before

def pytest_sessionfinish():
    with open("took.json", "w") as file:
        json.dump(took, file)
"""
_USED = """
import pytest

@pytest.mark.parametrize("number", range(TESTS))
def test(flux_instance, number):
    assert flux_instance.getattr("size") == "1"
"""
_SUITE = """
import pytest

def check(flux, size, number):
    assert flux.size == size
    if number % 3:
        assert flux.submit(["echo", "hi"]).output().stdout == b"hi\\n"
    else:
        flux.kvs.put("key", "value")

@pytest.mark.parametrize("number", range(35))
def test_plain(flux_instance, number):
    check(flux_instance, 1, number)

def marked(size, count):
    @pytest.mark.flux(size=size)
    @pytest.mark.parametrize("number", range(count))
    def test(flux_instance, number):
        check(flux_instance, size, number)
    return test

test_one, test_two, test_three, test_four = marked(1, 3), marked(2, 4), marked(3, 4), marked(4, 4)
"""
"""50 tests that use their instances, 15 of them marked, with four shapes in all."""


class Row(NamedTuple):
    """A measurement and what it may be at most, in seconds or as a ratio."""

    name: str
    value: float
    budget: float
    unit: str

    def __str__(self) -> str:
        factor, unit = (1000, "ms") if self.unit == "s" else (1, "")
        verdict = "" if self.value <= self.budget else "  OVER BUDGET"
        return f"{self.name}: {self.value * factor:.3g} {unit}, budget {self.budget * factor:.3g} {unit}{verdict}"


def run_pytest(directory: Path, *arguments: str, path: str | None = None, python: str = sys.executable) -> float:
    """How long a run takes as a whole. Raises CalledProcessError if a test fails."""
    environ = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    if path is not None:
        environ["PATH"] = path + os.pathsep + environ["PATH"]
    command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments, "test_it.py"]
    before = time.perf_counter()
    subprocess.run(command, cwd=directory, env=environ, check=True, capture_output=True)
    return time.perf_counter() - before


def each_test(
    directory: Path,
    tests: int,
    *arguments: str,
    path: str | None = None,
    source: str = _USED,
    python: str = sys.executable,
) -> list[float]:
    """What each test of a run takes, the first left out: it pays for what all others use."""
    (directory / "conftest.py").write_text(_CONFTEST)
    (directory / "test_it.py").write_text(source.replace("TESTS", str(tests)))
    run_pytest(directory, *arguments, path=path, python=python)
    took: dict[str, float] = json.loads((directory / "took.json").read_text())
    return list(took.values())[1:]


def gain_of_wide_scope(directory: Path, rounds: int, *arguments: str, path: str | None = None) -> float:
    """The time of a suite whose tests share instances, pytest's own start included, in that of one where none do."""
    (directory / "conftest.py").write_text("")
    (directory / "test_it.py").write_text(_SUITE)
    ratios = []
    for _ in range(rounds):
        shared = run_pytest(directory, *arguments, "--flux-scope=session", path=path)
        ratios.append(shared / run_pytest(directory, *arguments, path=path))
    return statistics.median(ratios)


def rows(directory: Path, flux: str | None, tests: int, rounds: int) -> Iterator[Row]:
    """All measurements."""
    embedded = "--flux-broker=embedded"
    fresh = statistics.median(each_test(directory, tests, embedded))
    yield Row("a test with a fresh embedded instance", fresh, 0.060, "s")
    ready = statistics.median(each_test(directory, tests, embedded, "--flux-prestart=1"))
    yield Row("the same with --flux-prestart=1", ready, 0.060, "s")
    shared = statistics.median(each_test(directory, tests, embedded, "--flux-scope=session"))
    yield Row("a test that shares an embedded instance", shared, 0.005, "s")
    gain = gain_of_wide_scope(directory, rounds, embedded)
    yield Row("50 tests with --flux-scope=session / with an embedded instance each", gain, 1 / 2, "")
    if flux is None:
        return
    path = os.path.dirname(flux)
    start = [flux, "start", "-s1", "true"]
    plain = statistics.median(_seconds(start) for _ in range(rounds))
    # Means, because two that boot side by side make every second one quick.
    shared = statistics.fmean(each_test(directory, tests, "--flux-broker=system", "--flux-scope=session", path=path))
    yield Row("a test that shares a real instance / flux start -s1", shared / plain, 1 / 20, "")
    fresh = statistics.fmean(each_test(directory, tests, "--flux-broker=system", "--flux-prestart=2", path=path))
    yield Row("a test with a fresh real instance, prestarted / flux start -s1", fresh / plain, 1 / 1.5, "")
    gain = gain_of_wide_scope(directory, 1, "--flux-broker=system", path=path)
    yield Row("50 tests with --flux-scope=session / with a real instance each", gain, 1 / 3, "")


def compare_versions(directory: Path, other: str, tests: int, rounds: int) -> Iterator[str]:
    """The time of a passing test with this version and with that of the Python ``other``, in alternating runs."""
    for scope in ("function", "session"):
        arguments = ("--flux-broker=embedded", f"--flux-scope={scope}")
        pairs = [
            [
                statistics.median(each_test(directory, tests, *arguments, python=each))
                for each in (sys.executable, other)
            ]
            for _ in range(rounds)
        ]
        ours, theirs = (statistics.median(side) * 1000 for side in zip(*pairs, strict=True))
        ratios = [first / second for first, second in pairs]
        spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        yield f"a test with --flux-scope={scope}: {ours:.3g} ms, beside {theirs:.3g} ms; ratio {spread}"


def _seconds(command: list[str]) -> float:
    before = time.perf_counter()
    subprocess.run(command, check=True, capture_output=True)
    return time.perf_counter() - before


def main() -> int:
    """Print the table; 1 if a budget is exceeded."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--system", default=os.environ.get("PYTEST_FLUX_SYSTEM"))
    parser.add_argument("--beside", metavar="PYTHON", help="only compare with the pytest-flux of this interpreter")
    parser.add_argument("--tests", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=11)
    arguments = parser.parse_args()
    exceeded = False
    with tempfile.TemporaryDirectory() as directory:
        if arguments.beside:
            print(*compare_versions(Path(directory), arguments.beside, arguments.tests, arguments.rounds), sep="\n")
            return 0
        for row in rows(Path(directory), arguments.system, arguments.tests, arguments.rounds):
            exceeded |= row.value > row.budget
            print(row, flush=True)
    return int(exceeded)


if __name__ == "__main__":
    sys.exit(main())
