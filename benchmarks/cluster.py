"""How long an instance with ``cluster=`` takes to start, against a plain one.

Run as ``python -m benchmarks.cluster [--nodes N] [--rounds N]``. Both ways of starting are measured, in turn with a
plain instance: ``pytest_flux.start()`` until the instance answers, and the whole of ``flux-start true``. Nodes are
only listed for the scheduler when the first job arrives, so the time until that job has finished is shown as well.
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable

import pytest_flux
from benchmarks.pairs import Comparison, compare

BUDGET = 2.0

_SITE = """
[[resource.config]]
hosts = "cpu{number}x[1-{cpus}]"
cores = "0-95"
properties = ["batch"]

[[resource.config]]
hosts = "gpu[1-{gpus}]"
cores = "0-63"
gpus = "0-3"
properties = ["gpu"]

[queues.batch]
requires = ["batch"]
policy.limits.duration = "24h"

[queues.gpu]
requires = ["gpu"]

[policy.jobspec.defaults.system]
queue = "batch"
duration = "1h"
"""


def start(cluster: str | None, *, job: bool) -> float:
    """Seconds until an instance has answered a request, or has run a job."""
    started = time.perf_counter()
    with pytest_flux.start(broker="embedded", cluster=cluster) as instance:
        if job:
            instance.submit(["true"]).result().check()
        else:
            instance.getattr("size")
        return time.perf_counter() - started


def compare_starts(new_site: Callable[[], str], rounds: int, *, job: bool) -> Comparison:
    """Start a cluster and a plain instance in turn. The first pair warms up."""
    pairs = [(start(new_site(), job=job), start(None, job=job)) for _ in range(rounds + 1)][1:]
    ours, plain = zip(*pairs, strict=True)
    return Comparison(statistics.median(ours), statistics.median(plain), statistics.median(a / b for a, b in pairs))


def main() -> int:
    """Print the table; 1 if a start exceeds the budget."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=15)
    arguments = parser.parse_args()
    gpus, numbers = max(1, arguments.nodes // 10), itertools.count()
    flux_start = [os.path.join(os.path.dirname(sys.executable), "flux-start"), "--broker=embedded", "-s1"]
    with tempfile.TemporaryDirectory() as directory:

        def new_site() -> str:
            # Each start gets other host names, so that nothing that this process has cached can help.
            with open(f"{directory}/site.toml", "w", encoding="utf-8") as file:
                file.write(_SITE.format(number=next(numbers), cpus=arguments.nodes - gpus, gpus=gpus))
            return file.name

        command = [*flux_start, f"--cluster={new_site()}", "true"]
        starts = {
            "pytest_flux.start()": compare_starts(new_site, arguments.rounds, job=False),
            "flux-start true": compare(command, [*flux_start, "true"], arguments.rounds),
        }
        with_job = compare_starts(new_site, arguments.rounds, job=True)
    for name, result in {**starts, "start and first job": with_job}.items():
        verdict = "  OVER BUDGET" if name in starts and result.ratio > BUDGET else ""
        times = f"{result.ours:.3f} s / {result.theirs:.3f} s = {result.ratio:.2f}"
        print(f"{name}, {arguments.nodes} nodes / plain: {times}{verdict}")
    return int(any(result.ratio > BUDGET for result in starts.values()))


if __name__ == "__main__":
    sys.exit(main())
