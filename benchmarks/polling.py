"""Poll a job with ``flux jobs`` once a virtual second, from Python and from bash, with and without ``stretch="5s"``.

Without ``stretch``, each loop takes minutes for the default job of two hours. The exit code is 1 if a stretched loop
needs more than 300 polls.

With ``--cost``, measure the CPU time of one poll in all processes instead (Linux only). The unit P is the CPU time of
``python -c pass`` in the same run. ``--against PYTHON`` alternates with the pytest-flux of another interpreter.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

import pytest_flux

SECONDS = 7200
MOST_POLLS = 300
RUNS = 5


class Result(NamedTuple):
    """The number of polls, and the real seconds that they took."""

    polls: int
    seconds: float


def poll_in_python() -> int:
    """Wait for all jobs, and return the number of polls."""
    polls = 1
    while subprocess.check_output(["flux", "jobs", "-n"]):
        time.sleep(1)
        polls += 1
    return polls


def poll_in_bash() -> int:
    """The same in a shell script."""
    script = 'n=1; while [ -n "$(flux jobs -n)" ]; do sleep 1; n=$((n + 1)); done; echo $n'
    return int(subprocess.check_output(["bash", "-c", script]))


LOOPS = {"Python": poll_in_python, "bash": poll_in_bash}


def measure(language: str, seconds: int, *, stretch: bool | str) -> Result:
    """Submit a stand-in that takes ``seconds``, and poll until it has finished."""
    with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.environ():
        flux.program("solver", takes=seconds)
        start = time.time()
        with flux.clock.follow(stretch=stretch):
            job = flux.submit(["solver"])
            polls = LOOPS[language]()
        elapsed = time.time() - start
        job.check()
    return Result(polls, elapsed)


def compare_costs(pythons: list[str], runs: int) -> None:
    """Print the median and the range of each cost, for each interpreter."""
    script = Path(__file__).with_name("poll_cost.py")
    results: dict[str, list[dict[str, float]]] = {python: [] for python in pythons}
    for python in pythons * runs:
        results[python].append(json.loads(subprocess.check_output([python, "-I", script])))
    for python, costs in results.items():
        print(python)
        for name in costs[0]:
            values = [each[name] for each in costs]
            print(f"  {name}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


def main() -> int:
    """Print the polls and the time of each loop."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=SECONDS, help="the run time of the job")
    parser.add_argument("--only-stretched", action="store_true", help="skip the slow loops")
    parser.add_argument("--cost", action="store_true", help="measure the CPU time of one poll")
    parser.add_argument("--against", metavar="PYTHON", nargs=1, default=[], help="implies --cost")
    options, most = parser.parse_args(), 0
    if options.cost or options.against:
        compare_costs([sys.executable, *options.against], RUNS)
        return 0
    for language in LOOPS:
        fast = measure(language, options.seconds, stretch="5s")
        most = max(most, fast.polls)
        print(f"{language}: {fast.polls:,} polls in {fast.seconds:.1f} s", flush=True)
        if not options.only_stretched:
            slow = measure(language, options.seconds, stretch=False)
            print(f"  without: {slow.polls:,} polls in {slow.seconds:.1f} s, ratio {fast.seconds / slow.seconds:.3f}")
    return int(most > MOST_POLLS)


if __name__ == "__main__":
    sys.exit(main())
