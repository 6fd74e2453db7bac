"""What pytest-flux adds to a pytest run of one empty test.

Run as ``python -m benchmarks.unused`` on an idle machine; it takes about four minutes. Loading the
plugin is measured against ``-p no:flux``. That option does not stop pytest from scanning the list of each plugin's
installed files, so the scan is measured separately. An editable installation lists few files, and a wheel all.
"""

from __future__ import annotations

import argparse
import math
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from importlib.metadata import entry_points
from importlib.util import cache_from_source
from pathlib import Path
from typing import NamedTuple

import pytest_flux

BUDGET = 0.005
LOADING_PAIRS = 1000
SCANNING_PAIRS = 60

# The noise of a whole run is ten times the budget. Most of a run comes before pytest looks for plugins, on both sides
# alike, so this program does that part once, and forks for each run.
_SERVER = """
import gc, importlib.metadata, os, sys, time, pytest
from _pytest.config import default_plugins
for name in default_plugins:
    __import__("_pytest." + name)
gc.freeze()
# Scanning the files of other distributions would only add noise.
find = importlib.metadata.distributions
importlib.metadata.distributions = lambda: [*find(name="pytest-flux"), *find(name="listing")]
for line in sys.stdin:
    site, *options = line.rstrip("\\n").split("\\0")
    started = time.monotonic()
    if not (child := os.fork()):
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        sys.path.append(site)
        sys.exit(pytest.main(options))
    if os.waitpid(child, 0)[1]:
        sys.exit("pytest has failed")
    print(time.monotonic() - started, flush=True)
"""


class Cost(NamedTuple):
    """The median of the differences of pairs, its 95% confidence interval, and a whole run without the cost."""

    median: float
    low: float
    high: float
    without: float

    def __str__(self) -> str:
        return f"{self.median * 1000:+.1f} ms ({self.low * 1000:.1f} to {self.high * 1000:.1f})"


def confidence_interval(values: Sequence[float]) -> tuple[float, float]:
    """The 95% interval of the median, from the sign test. With fewer than six values, it is less certain."""
    ordered = sorted(values)
    outside = max(0, math.floor((len(ordered) - 1.96 * math.sqrt(len(ordered))) / 2) - 1)
    return ordered[outside], ordered[-1 - outside]


def compare(directory: str, ours: tuple[str, str], theirs: tuple[str, str], count: int) -> Cost:
    """Run an empty test in ``count`` pairs, in alternating order.

    Each side has a directory to add to ``sys.path``, and the name of a plugin to block.
    """
    Path(directory, "test_it.py").write_text("def test(): pass\n")
    # Other plugins would add noise, and import modules for which we would otherwise pay.
    others = [plugin.name for plugin in entry_points(group="pytest11") if plugin.name != "flux"]
    options = ["-q", *(f"-pno:{name}" for name in (*others, "cacheprovider")), "test_it.py"]
    how = {"cwd": directory, "env": {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", _SERVER], stdin=subprocess.PIPE, text=True, **how) as server:

        def run(site: str, blocked: str) -> float:
            print(site, f"-pno:{blocked}", *options, sep="\0", file=server.stdin, flush=True)
            return float(server.stdout.readline())

        # The first pair writes the bytecode caches.
        numbers = range(count + 1)
        pairs = [(run(*ours), run(*theirs)) if each % 2 else (run(*theirs), run(*ours))[::-1] for each in numbers]
    differences = [with_cost - without for with_cost, without in pairs[1:]]
    wholes = []
    for _ in range(min(count, 9)):
        started = time.monotonic()
        subprocess.run([sys.executable, "-m", "pytest", "-pno:flux", *options], check=True, **how)
        wholes.append(time.monotonic() - started)
    return Cost(statistics.median(differences), *confidence_interval(differences), statistics.median(wholes))


def loading(count: int) -> Cost:
    """The cost of the plugin, against ``-p no:flux``."""
    with tempfile.TemporaryDirectory() as directory:
        # Block a name on our side too, so that both sides parse as many options.
        return compare(directory, (directory, "nothing"), (directory, "flux"), count)


def scanning(count: int) -> Cost:
    """The cost of a distribution that lists the files of our package as pip does, and whose plugin is disabled."""
    with tempfile.TemporaryDirectory() as directory:
        installed, empty = Path(directory, "installed"), Path(directory, "empty")
        empty.mkdir()
        _write_distribution(installed)
        return compare(directory, (str(installed), "flux"), (str(empty), "flux"), count)


def _write_distribution(site: Path) -> None:
    package = Path(pytest_flux.__path__[0])
    files = [file for file in package.rglob("*") if file.is_file() and "__pycache__" not in file.parts]
    names = [str(file.relative_to(package.parent)) for file in files]
    record = [f"{name},sha256={'0' * 43},1000\n" for name in names]
    record += [f"{cache_from_source(name)},,\n" for name in names if name.endswith(".py")]
    metadata = site / "listing-1.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: listing\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[pytest11]\nflux = pytest_flux.plugin\n")
    (metadata / "RECORD").write_text("".join(record))
    # From Python 3.12 on, files that do not exist are left out.
    (site / package.name).symlink_to(package)


def main() -> int:
    """Print both costs; 1 if loading the plugin exceeds its budget."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, help="the number of pairs of runs for each cost")
    count = parser.parse_args().pairs
    cost = loading(count or LOADING_PAIRS)
    print(f"loading the plugin: {cost}, budget {BUDGET * 1000:.0f} ms", flush=True)
    print(f"scanning the files of a wheel: {scanning(count or SCANNING_PAIRS)}")
    return int(cost.median > BUDGET)


if __name__ == "__main__":
    sys.exit(main())
