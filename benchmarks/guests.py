"""How long the instance of a guest takes to start and stop, against that of an owner.

Run as ``python -m benchmarks.guests [--rounds N]``.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from pathlib import Path

import pytest_flux

_SITE = Path(__file__).parents[1] / "examples" / "workflow" / "site.toml"
_BUDGET = 1.2


def seconds(role: str, cluster: Path | None) -> float:
    """The time to start an instance, get its environment and a first answer as the user, and stop it."""
    started = time.perf_counter()
    with pytest_flux.start(broker="embedded", role=role, cluster=cluster) as flux, flux.environ():
        flux.getattr("size")
    return time.perf_counter() - started


def main() -> int:
    """Print the ratios; 1 if the budget is exceeded."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    rounds, exceeded = parser.parse_args().rounds, False
    for name, cluster in (("one node", None), ("1,148 nodes", _SITE)):
        # The first pair warms up the caches.
        pairs = [(seconds("guest", cluster), seconds("owner", cluster)) for _ in range(rounds + 1)][1:]
        guest, owner = (statistics.median(times) for times in zip(*pairs, strict=True))
        ratio = statistics.median(ours / theirs for ours, theirs in pairs)
        exceeded |= ratio > _BUDGET
        verdict = "  OVER BUDGET" if ratio > _BUDGET else ""
        print(f"{name}, guest / owner: {guest:.3f} s / {owner:.3f} s = {ratio:.2f}, budget {_BUDGET}{verdict}")
    return int(exceeded)


if __name__ == "__main__":
    sys.exit(main())
