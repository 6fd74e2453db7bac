"""The cost of jobs on a large site under Fluxion: against a small site, and against an installed Fluxion.

Run as ``python -m benchmarks.large_site [--jobs N] [--flux PATH]``. The site has nodes of 96 cores and 4 GPUs, two
queues that require properties, EASY backfill and the match policy ``lonodex``. Mock jobs of 1 to 64 nodes wait in
stopped queues, which are then started. The time runs from the first submission until the last job has finished.
``--flux`` names the ``flux`` command of a Flux with Fluxion; that side takes minutes unless ``--jobs`` is lowered.
"""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

import psutil

import pytest_flux
from pytest_flux.client.jobspec import from_command

SMALL, LARGE, HUGE = 1_000, 11_000, 100_000
MAX_GROWTH, MAX_MIB, MIN_SPEEDUP = 2.0, 1024, 25.0

_SITE = """
[[resource.config]]
hosts = "node[1-{nodes}]"
cores = "0-95"
gpus = "0-3"

[[resource.config]]
hosts = "node[1-100]"
properties = ["debug"]

[[resource.config]]
hosts = "node[101-{nodes}]"
properties = ["batch"]

[queues.batch]
requires = ["batch"]

[queues.debug]
requires = ["debug"]

[sched-fluxion-qmanager]
queue-policy = "easy"

[sched-fluxion-resource]
match-policy = "lonodex"
"""


class Cost(NamedTuple):
    """Wall time and the broker's CPU time for all jobs, and the broker's peak memory."""

    seconds: float
    cpu_seconds: float
    mib: float


def jobspecs(count: int) -> list[dict[str, Any]]:
    """The same jobs for every site. One in twenty goes to the small queue."""
    rng, made = random.Random(0), []
    for number in range(count):
        nodes = rng.randint(1, 64)
        jobspec = from_command(["true"], nodes=nodes, tasks=nodes, exclusive=True)
        jobspec["attributes"]["system"] |= {
            "queue": "batch" if number % 20 else "debug",
            "duration": rng.randint(600, 86_400),
            "environment": {},
            "exec": {"test": {"run_duration": "0.001s"}},
        }
        made.append(jobspec)
    return made


def measure(broker: str, nodes: int, jobs: int) -> Cost:
    """Queue the jobs on a site of this size, and run them to completion."""
    with tempfile.TemporaryDirectory() as directory:
        site = Path(directory, "site.toml")
        site.write_text(_SITE.format(nodes=nodes), encoding="utf-8")
        with pytest_flux.start(broker=broker, cluster=site, timeout=3600) as flux:
            first, *others = jobspecs(jobs + 1)
            # The first job waits for the scheduler to read the nodes.
            flux.submit(first).result().check()
            flux.rpc("job-manager.queue-start", {"all": True, "start": False})
            process = psutil.Process(int(flux.getattr("broker.pid")))
            started, cpu = time.perf_counter(), sum(process.cpu_times()[:2])
            for jobspec in others:
                flux.client.jobs.submit(jobspec)
            flux.rpc("job-manager.queue-start", {"all": True, "start": True})
            flux.rpc("job-manager.drain")
            cost = Cost(time.perf_counter() - started, sum(process.cpu_times()[:2]) - cpu, _peak_mib(process))
            succeeded = flux.rpc("job-list.job-stats")["successful"]
            if succeeded != jobs + 1:
                raise RuntimeError(f"only {succeeded} of {jobs + 1} jobs succeeded on {nodes} nodes")
            return cost


def _peak_mib(process: psutil.Process) -> float:
    status = Path(f"/proc/{process.pid}/status").read_text(encoding="utf-8")
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def main() -> int:
    """Print the table; 1 if a figure misses its budget."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=1000)
    parser.add_argument("--flux", help="the flux command of a Flux with Fluxion")
    arguments = parser.parse_args()
    sides = [("embedded", nodes) for nodes in (SMALL, LARGE, HUGE)] + [(arguments.flux, SMALL)] * bool(arguments.flux)
    costs = []
    for broker, nodes in sides:
        costs.append(cost := measure(broker, nodes, arguments.jobs))
        figures = f"{cost.seconds:.2f} s, broker {cost.cpu_seconds:.2f} CPU s and {cost.mib:.0f} MiB"
        print(f"{broker}, {nodes} nodes, {arguments.jobs} jobs: {figures}", flush=True)
    small, large, huge, *real = costs
    growth = large.seconds / small.seconds
    verdicts = {
        f"{LARGE} nodes / {SMALL} nodes: {growth:.2f} (CPU {large.cpu_seconds / small.cpu_seconds:.2f})": (
            growth <= MAX_GROWTH
        ),
        f"memory on {HUGE} nodes: {huge.mib:.0f} MiB": huge.mib < MAX_MIB,
    }
    for cost in real:
        speedup = cost.seconds / small.seconds
        text = f"Fluxion / embedded: {speedup:.1f} (CPU {cost.cpu_seconds / small.cpu_seconds:.1f})"
        verdicts[text] = speedup >= MIN_SPEEDUP
    for text, is_met in verdicts.items():
        print(text + ("" if is_met else "  OVER BUDGET"))
    return int(not all(verdicts.values()))


if __name__ == "__main__":
    sys.exit(main())
