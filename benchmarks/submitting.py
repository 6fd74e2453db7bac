"""What testing code that submits jobs costs: ``python -m benchmarks.submitting``.

``example`` times ``test_retries_once`` of ``examples/workflow``, from the start of its instance to its stop. ``jobs``
times reading 1,000 and 10,000 recorded jobs. ``unused`` times what every test pays for the history of its jobs.
``loops`` times tests that check or look up each job right after submitting it.
"""

from __future__ import annotations

import argparse
import importlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest_flux
from pytest_flux.launcher import forkserver

EXAMPLE = Path(__file__).parent.parent / "examples" / "workflow"


def timed(function: Callable[[], object]) -> float:
    """Return the seconds that a call takes."""
    started = time.perf_counter()
    function()
    return time.perf_counter() - started


def run_example() -> None:
    """Run the example's test as the plugin would."""
    test = importlib.import_module("test_tool").test_retries_once
    with (
        tempfile.TemporaryDirectory() as directory,
        pytest_flux.start(broker="embedded", cluster=EXAMPLE / "site.toml", clock="manual") as flux,
        flux.environ(),
    ):
        test(flux, Path(directory))


def example(rounds: int) -> float:
    """Print and return the median time of the example."""
    sys.path.insert(0, str(EXAMPLE))
    # The first round warms up caches.
    seconds = statistics.median([timed(run_example) for _ in range(rounds + 1)][1:])
    print(f"example: {seconds:.2f} s")
    return seconds


def record(count: int) -> dict[str, float]:
    """Return the seconds for each step with ``count`` mock jobs, half of which are purged."""
    with pytest_flux.start(broker="embedded", clock="manual", cluster=EXAMPLE / "site.toml", timeout=600) as flux:
        submit = f"flux submit --quiet --cc=1-{count} --setattr=exec.test.run_duration=10m solver"
        return {
            "submit": timed(lambda: flux.run(submit, check=True)),
            "wait_all": timed(flux.wait_all),
            "purge": timed(lambda: flux.run(f"flux job purge -f --num-limit={count // 2}", check=True)),
            "attributes": timed(lambda: [(job.name, job.status, job.nodes) for job in flux.jobs]),
            "summary": timed(lambda: flux.jobs.summary()),  # noqa: PLW0108 - reading ``jobs`` is part of the cost
        }


def medians(rounds: Sequence[dict[str, float]]) -> dict[str, float]:
    """Return the median of each step, and of the totals."""
    steps = {step: statistics.median(each[step] for each in rounds) for step in rounds[0]}
    return {**steps, "total": statistics.median(sum(each.values()) for each in rounds)}


def jobs(count: int, rounds: int) -> None:
    """Print the cost of ``count`` jobs and of ten times as many, which take turns."""
    record(10)
    few, many = map(medians, zip(*((record(count), record(10 * count)) for _ in range(rounds)), strict=True))
    for step, seconds in few.items():
        ratio = many[step] / seconds
        print(f"{step}: {count} jobs {seconds:.2f} s, {10 * count} jobs {many[step]:.2f} s: {ratio:.1f} times")


LOOPS = {
    "submit().check()": lambda flux: flux.submit(["true"]).check(),
    "submit(), jobs[-1]": lambda flux: (flux.submit(["true"], urgency=0), flux.jobs[-1].name),
}


def loop(body: Callable[[pytest_flux.FluxInstance], object], count: int) -> float:
    """Return the CPU time that this process needs for ``count`` rounds of a loop."""
    with pytest_flux.start(broker="embedded") as flux:
        body(flux)
        started = time.process_time()
        for _ in range(count):
            body(flux)
        return time.process_time() - started


def loops(count: int, rounds: int) -> None:
    """Print the cost of ``count`` rounds of each loop, and of ten times as many, which take turns."""
    for name, body in LOOPS.items():
        pairs = [(loop(body, count), loop(body, 10 * count)) for _ in range(rounds)]
        few, many = (statistics.median(times) for times in zip(*pairs, strict=True))
        print(f"{name}: {count} rounds {few:.3f} s, {10 * count} rounds {many:.3f} s: {many / few:.1f} times")


def unused() -> None:
    """Print the cost of starting a history, which is all that a test without ``jobs`` pays."""
    with pytest_flux.start(broker="embedded") as flux:
        seconds = statistics.median(timed(flux.lifecycle.record_jobs) for _ in range(1000))
    print(f"unused: {seconds * 1e3:.3f} ms for each test")


def main() -> None:
    """Run the chosen benchmarks, or all of them."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["example", "jobs", "loops", "unused"])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--jobs", type=int, default=1000, help="the smaller number of jobs")
    options = parser.parse_args()
    forkserver.keep()
    if options.only in (None, "example"):
        example(options.rounds)
    if options.only in (None, "jobs"):
        jobs(options.jobs, options.rounds)
    if options.only in (None, "loops"):
        loops(options.jobs // 10, options.rounds)
    if options.only in (None, "unused"):
        unused()
    forkserver.close()


if __name__ == "__main__":
    main()
