"""The cost of 10,000 background jobs, against that of 1,000.

Run as ``python -m benchmarks.other_users [--jobs N]``. A round fills a site of 1,000 nodes, submits a job behind
the load, and lists the test's jobs. With ``--drain``, it then moves the clock until that job has
finished. The cost is the CPU time of the test and the broker, without their start.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time

import psutil

import pytest_flux

BUDGET = 12.0

_SITE = """
[[resource.config]]
hosts = "node[1-1000]"
cores = "0-63"

[banks.lab]
max_active_jobs = 7
"""


def measure(site: str, jobs: int, *, drain: bool) -> tuple[float, float]:
    """Return the CPU time and the wall time of a round with this many waiting jobs."""
    with pytest_flux.start(broker="embedded", cluster=site, role="guest", clock="manual", timeout=600) as instance:
        instance.submit_mock("1s").cancel()
        broker = psutil.Process(instance.brokers[0].pid)

        def cpu_time() -> float:
            return time.process_time() + sum(broker.cpu_times()[:2])

        cpu, wall = cpu_time(), time.perf_counter()
        instance.other_users.fill(waiting=jobs)
        job = instance.submit_mock("1m")
        assert instance.jobs[1:] == [job]
        if drain:
            instance.wait_all()
        assert job.state == ("INACTIVE" if drain else "SCHED")
        return cpu_time() - cpu, time.perf_counter() - wall


def main() -> int:
    """Print both costs and their ratio; 1 if it exceeds the budget."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=1000, help="the smaller load; the larger one is ten times that")
    parser.add_argument("--drain", action="store_true", help="also run the load to its end")
    arguments = parser.parse_args()
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as site:
        site.write(_SITE)
        site.flush()
        # The first round pays for imports.
        _, small, large = (
            measure(site.name, jobs, drain=arguments.drain) for jobs in (10, arguments.jobs, 10 * arguments.jobs)
        )
    for name, ours, theirs in zip(("CPU time", "wall time"), large, small, strict=True):
        print(
            f"{name}, {10 * arguments.jobs} / {arguments.jobs}: {ours:.2f} s / {theirs:.2f} s = {ours / theirs:.1f}"
        )
    return int(large[0] > BUDGET * small[0])


if __name__ == "__main__":
    sys.exit(main())
