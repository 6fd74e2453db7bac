"""What the size of a job script costs: ``python -m benchmarks.job_script``.

Runs the script of ``examples/script`` for 1,024 nodes and for two, in turn, from submission to ``check()``. As in a
test, each run has a new instance, whose start is not timed.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from pathlib import Path

import pytest_flux

EXAMPLE = Path(__file__).resolve().parent.parent / "examples" / "script"
SMALL, LARGE = 2, 1024


def run(nodes: int) -> float:
    """Return the seconds that the script takes with four tasks on each of ``nodes``."""
    script = (EXAMPLE / "job.sh").read_text("utf-8").replace("-N2 -n8", f"-N{nodes} -n{4 * nodes}")
    with (
        tempfile.TemporaryDirectory() as directory,
        pytest_flux.start(cluster=EXAMPLE / "site.toml", role="guest", clock="manual") as site,
    ):
        site.program("module")
        solver = site.program("./solver", takes="2h")
        started = time.perf_counter()
        site.run(f"flux batch -N{nodes}", input=script, cwd=directory, check=True)
        [job] = site.wait_all()
        job.check()
        seconds = time.perf_counter() - started
        assert (len(solver.calls), job.jobs[0].gpus) == (1, 4 * nodes)
    return seconds


def main() -> None:
    """Print the median times, and the median ratio of the pairs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repeats", type=int, default=5)
    repeats = parser.parse_args().repeats
    # The first run imports modules.
    run(SMALL)
    pairs = [(run(SMALL), run(LARGE)) for _ in range(repeats)]
    for nodes, samples in zip((SMALL, LARGE), zip(*pairs, strict=True), strict=True):
        print(f"{nodes:>5} nodes {statistics.median(samples) * 1000:>6.0f} ms")
    print(f"ratio {statistics.median(large / small for small, large in pairs):.2f}")


if __name__ == "__main__":
    main()
