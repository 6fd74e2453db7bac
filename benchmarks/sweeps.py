"""How the cost of selecting one job grows with a sweep: ``python -m benchmarks.sweeps``.

Shows the CPU time of this process for one call of ``wait_job()``, and for one more job or step while a fault waits
for another one. Each is measured in an instance with few jobs, and in one with many. The ratios should be near 1.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Callable, Iterator

import pytest_flux
from pytest_flux import FluxInstance
from pytest_flux.faults import kill

SITE = {"fake-resources": {"nnodes": 1, "cores-per-node": 100}}
SUBMIT = "flux submit --setattr=system.exec.test.run_duration={cc}s"
MORE = 20

type Rows = Iterator[tuple[str, float]]


def cpu_time(action: Callable[[], object], repeats: int) -> float:
    """Return the median CPU seconds of a call, after one that fills the caches."""
    action()
    samples = []
    for _ in range(repeats):
        started = time.process_time()
        action()
        samples.append(time.process_time() - started)
    return statistics.median(samples)


def sweep(flux: FluxInstance, jobs: int) -> None:
    """Submit mock jobs with different names and runtimes. Inside an allocation, they are steps."""
    flux.run(f"{SUBMIT} --cc=1-{jobs} --job-name=case{{cc}} true", check=True)


def wait_for_jobs(flux: FluxInstance, jobs: int, repeats: int) -> Rows:
    """Measure ``wait_job()`` for jobs that exist."""
    sweep(flux, jobs)
    yield "wait_job(position)", cpu_time(lambda: flux.wait_job(jobs), repeats)
    yield "wait_job(name)", cpu_time(lambda: flux.wait_job(f"case{jobs}"), repeats)
    names = (f"new{number}" for number in range(repeats + 1))

    def submit_and_wait() -> None:
        flux.submit_mock("1m", name=(name := next(names)))
        flux.wait_job(name)

    yield "submit, then wait_job(name)", cpu_time(submit_and_wait, repeats)


def wait_for_steps(flux: FluxInstance, jobs: int, repeats: int) -> Rows:
    """Measure ``Job.wait_job()`` for steps that exist."""
    with flux.allocation(nodes=1) as job:
        sweep(flux, jobs)
        yield "job.wait_job(position)", cpu_time(lambda: job.wait_job(jobs), repeats)
        yield "job.wait_job(name)", cpu_time(lambda: job.wait_job(f"case{jobs}"), repeats)
    yield "job.wait_job(name), after its end", cpu_time(lambda: job.wait_job(f"case{jobs}"), repeats)


def fault_of_job(flux: FluxInstance, jobs: int, repeats: int) -> Rows:
    """Measure one more job while a fault waits for its job."""
    flux.faults.add(kill(job="other"), optional=True)
    sweep(flux, jobs)
    yield 'a job, with kill(job="name") pending', cost_of_one_more(flux, repeats)


def fault_of_step(flux: FluxInstance, jobs: int, repeats: int) -> Rows:
    """Measure one more step while a fault waits for its step."""
    flux.faults.add(kill(step="other"), optional=True)
    with flux.allocation(nodes=1):
        sweep(flux, jobs)
        yield 'a step, with kill(step="name") pending', cost_of_one_more(flux, repeats)


def cost_of_one_more(flux: FluxInstance, repeats: int) -> float:
    """Run several jobs with each command, because starting that costs more than their events."""

    def run_more() -> None:
        sweep(flux, MORE)
        flux.clock.advance("1d")

    return cpu_time(run_more, repeats) / MORE


def main() -> None:
    """Print the times and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, nargs=2, default=(10, 1000), metavar=("FEW", "MANY"))
    parser.add_argument("--repeats", type=int, default=15)
    parser.add_argument("--only", choices=("wait_job", "faults"))
    options = parser.parse_args()
    groups = {"wait_job": (wait_for_jobs, wait_for_steps), "faults": (fault_of_job, fault_of_step)}
    print(f"{'jobs':<40}{options.jobs[0]:>11}{options.jobs[1]:>11}{'ratio':>8}")
    for group in [options.only] if options.only else groups:
        for measure in groups[group]:
            results = []
            for jobs in options.jobs:
                with pytest_flux.start(broker="embedded", conf=SITE, clock="manual", timeout=600) as flux:
                    results.append(dict(measure(flux, jobs, options.repeats)))
            few, many = results
            for row in few:
                print(f"{row:<40}{few[row] * 1000:>8.2f} ms{many[row] * 1000:>8.2f} ms{many[row] / few[row]:>8.2f}")


if __name__ == "__main__":
    main()
