"""The cost of a modelled prolog, epilog and housekeeping for a job on many nodes, in pedantic mode.

Run as ``python -m benchmarks.site_scripts [--nodes N] [--rounds N]``. The clock is virtual, so the time is the cost
of the model, without the three seconds that the scripts are meant to take.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import pytest_flux

_SCRIPTS = """
[job-manager]
plugins = [{load = "perilog.so"}]
prolog.per-rank = true
epilog.per-rank = true
housekeeping.release-after = "30s"
"""
_BUDGET = 1.5


def seconds(site: pytest_flux.FluxInstance, kind: str, nodes: int) -> float:
    """The time from the submission of a job until its nodes are free."""
    started = time.perf_counter()
    job = site.submit_mock("1m", nodes=nodes) if kind == "mock" else site.submit(["solver"], nodes=nodes)
    site.clock.advance("2m")
    assert job.wait() == "COMPLETED"
    return time.perf_counter() - started


def main() -> int:
    """Print the ratios; 1 if the budget is exceeded."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=31)
    options, exceeded, sites = parser.parse_args(), False, []
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        for name, scripts in (("with.toml", _SCRIPTS), ("without.toml", "")):
            path = Path(directory, name)
            path.write_text(f'resource.config = [{{hosts = "n[1-{options.nodes}]", cores = "0-63"}}]\n{scripts}')
            site = pytest_flux.start(broker="embedded", cluster=path, pedantic=True, clock="manual")
            sites.append(stack.enter_context(site))
            site.program("solver", takes="1m")
        for kind in ("mock", "stand-in"):
            # The first pair warms up the caches.
            pairs = [[seconds(site, kind, options.nodes) for site in sites] for _ in range(options.rounds + 1)][1:]
            modelled, plain = (statistics.median(times) for times in zip(*pairs, strict=True))
            ratio = statistics.median(one / other for one, other in pairs)
            exceeded |= ratio > _BUDGET
            print(f"{kind} job, scripts / none: {modelled:.4f} s / {plain:.4f} s = {ratio:.2f}, budget {_BUDGET}")
    return int(exceeded)


if __name__ == "__main__":
    sys.exit(main())
