"""The time of a test with ``flux_preset = recommended``, beside the same test with the default settings.

Run as ``python -m benchmarks.preset [--rounds N] [--script TEXT]``. The two settings take turns. A test's time
includes its fixture. The exit code is 1 if batch jobs take twice the default's time, or more than linear time.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from benchmarks import plugin
from benchmarks.pairs import Comparison

FEW, MANY = 6, 60
WAITS = {
    "wait_all()": "flux_instance.wait_all()",
    "follow()": "with flux_instance.clock.follow(): flux_instance.jobs[-1].wait()",
}
_BUDGET = 2.0
_GROWTH_BUDGET = 1.5
"""The time for each of MANY jobs, in that for each of FEW. This leaves room for noise."""

_MODULE = """
import pytest

def test_warm_up(flux_instance):
    flux_instance.submit(["true"]).check()

@pytest.mark.flux(cores=1, clock={clock!r}, timeout=600)
@pytest.mark.parametrize("number", range(TESTS))
def test(flux_instance, tmp_path, number):
    {body}
"""
_BATCH = """
    for _ in range({count}):
        flux_instance.run("flux batch -n1 --wrap {script}", cwd=tmp_path, check=True)
    {wait}
    assert [job.status for job in flux_instance.jobs] == ["COMPLETED"] * {count}
"""
_PLAIN = {
    "an empty test": "pass",
    "10 plain jobs, one at a time": "for _ in range(10): flux_instance.submit(['true']).check()",
    "10 plain jobs, queued": "for _ in range(10): flux_instance.submit(['true'])\n    flux_instance.wait_all()",
}


def compare(body: str, rounds: int, *, tests: int = 1, clock: str | None = None) -> Comparison:
    """Run a test with and without the preset. Each run has ``tests`` copies of it."""
    source = _MODULE.format(body=body, clock=clock)

    def measure(preset: str) -> float:
        with tempfile.TemporaryDirectory() as directory:
            options = "-pno:randomly", "--flux-broker=embedded", f"--flux-preset={preset}"
            return statistics.median(plugin.each_test(Path(directory), tests, *options, source=source))

    pairs = [(measure("recommended"), measure("none")) for _ in range(rounds)]
    ours, theirs = map(statistics.median, zip(*pairs, strict=True))
    return Comparison(ours, theirs, statistics.median(preset / default for preset, default in pairs))


def batch_jobs(count: int, wait: str, rounds: int, script: str = "sleep 60") -> Comparison:
    """Batch jobs that queue for one core on a manual clock. ``wait`` is a key of WAITS."""
    return compare(_BATCH.format(count=count, script=script, wait=WAITS[wait]), rounds, clock="manual")


def show(name: str, result: Comparison) -> None:
    """Print a row."""
    print(f"{name}: {result.ours:.3f} s, by default {result.theirs:.3f} s, ratio {result.ratio:.2f}", flush=True)


def main() -> int:
    """Print each row as it is measured."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="the number of pairs for each row")
    parser.add_argument("--script", default="sleep 60", help="the batch script, such as 'flux run sleep 60'")
    options = parser.parse_args()
    for name, body in _PLAIN.items():
        show(name, compare(body, options.rounds, tests=5))
    is_over_budget = False
    for wait in WAITS:
        few, many = (batch_jobs(count, wait, options.rounds, options.script) for count in (FEW, MANY))
        show(f"{FEW} queued batch jobs under {wait}", few)
        show(f"{MANY} queued batch jobs under {wait}", many)
        growth = (many.ours / MANY) / (few.ours / FEW)
        print(f"growth of the time per job under {wait}: {growth:.2f}", flush=True)
        is_over_budget |= max(few.ratio, many.ratio) >= _BUDGET or growth > _GROWTH_BUDGET
    return int(is_over_budget)


if __name__ == "__main__":
    sys.exit(main())
