"""What the size of a stand-in job costs: ``python -m benchmarks.stand_ins``.

Times a job of 1,000 nodes with 96 tasks each against one of a single node, from submission to result: directly, and
as the only step of a batch job of the same size. The single node runs one task, which is the harder comparison.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Callable

import pytest_flux
from pytest_flux import FluxInstance

NODES, CORES = 1000, 96


def run_directly(flux: FluxInstance, nodes: int, tasks: int) -> None:
    """Run the stand-in as a job."""
    flux.submit(["solver"], nodes=nodes, num_tasks=tasks).wait().check()


def run_in_batch_job(flux: FluxInstance, nodes: int, tasks: int) -> None:
    """Run the stand-in as the step of a batch job."""
    command = f"flux batch -N{nodes} --output=/dev/null --wrap flux run -N{nodes} -n{tasks} solver"
    flux.job(flux.run(command, check=True).stdout.strip()).wait().check()


def compare(run: Callable[[FluxInstance, int, int], None], clock: str | None, repeats: int) -> tuple[float, float]:
    """Return the median seconds for the small and for the large job."""
    site = {"fake-resources": {"nnodes": NODES, "cores-per-node": CORES}}
    seconds: dict[tuple[int, int], list[float]] = {(1, 1): [], (NODES, NODES * CORES): []}
    with pytest_flux.start(broker="embedded", conf=site, clock=clock) as flux:
        solver = flux.program("solver")
        for _ in range(repeats + 1):
            for size, samples in seconds.items():
                started = time.perf_counter()
                run(flux, *size)
                samples.append(time.perf_counter() - started)
        assert len(solver.calls) == 2 * (repeats + 1)
    # The first round imports modules.
    small, large = (statistics.median(samples[1:]) for samples in seconds.values())
    return small, large


def main() -> None:
    """Print the times and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repeats", type=int, default=5)
    repeats = parser.parse_args().repeats
    print(f"{'':<26}{'1 task':>10}{f'{NODES} x {CORES}':>12}{'ratio':>8}")
    for title, run in (("job", run_directly), ("in a batch job", run_in_batch_job)):
        for clock in (None, "manual"):
            small, large = compare(run, clock, repeats)
            name = f"{title}, {'clock' if clock else 'no clock'}"
            print(f"{name:<26}{small * 1000:>7.0f} ms{large * 1000:>9.0f} ms{large / small:>8.2f}")


if __name__ == "__main__":
    main()
