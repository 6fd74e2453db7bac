"""What pytest-flux adds to a pytest run of one empty test.

Run as ``python -m benchmarks.unused`` on an idle machine; it takes under two minutes. Loading the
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
from collections.abc import Callable, Sequence
from importlib.metadata import entry_points
from importlib.util import cache_from_source
from pathlib import Path
from typing import NamedTuple

import pytest_flux

BUDGET = 0.005
LOADING_PAIRS = 110
SCANNING_PAIRS = 24

# Two thirds of a run, and so most of its noise, come before pytest looks for plugins, on both sides alike.
_MAIN = """
import runpy, time, pytest
print(time.monotonic(), flush=True)
runpy.run_module("pytest", run_name="__main__", alter_sys=True)
"""


class Run(NamedTuple):
    """Seconds until the process has exited: from its start, and from the end of ``import pytest``."""

    whole: float
    after_import: float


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


def compare(ours: Callable[[], Run], theirs: Callable[[], Run], count: int) -> Cost:
    """Run ``count`` pairs in alternating order, after one that writes the bytecode caches."""
    ours()
    theirs()
    pairs = [(ours(), theirs()) if number % 2 else (theirs(), ours())[::-1] for number in range(count)]
    differences = [with_cost.after_import - without.after_import for with_cost, without in pairs]
    whole = statistics.median(without.whole for _, without in pairs)
    return Cost(statistics.median(differences), *confidence_interval(differences), whole)


def prepare_run(directory: str, blocked: str, **variables: str) -> Callable[[], Run]:
    """A function that runs an empty test with ``-p no:BLOCKED``, and raises CalledProcessError if that fails."""
    Path(directory, "test_it.py").write_text("def test(): pass\n")
    # Other plugins would add noise, and import modules for which we would otherwise pay.
    others = [plugin.name for plugin in entry_points(group="pytest11") if plugin.name != "flux"]
    options = [f"-pno:{name}" for name in (*others, "cacheprovider", blocked)]
    command = [sys.executable, "-c", _MAIN, "-q", *options, "test_it.py"]
    environ = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", **variables}

    def run() -> Run:
        started = time.monotonic()
        output = subprocess.run(command, cwd=directory, env=environ, check=True, capture_output=True).stdout
        ended = time.monotonic()
        return Run(ended - started, ended - float(output.split()[0]))

    return run


def loading(count: int) -> Cost:
    """The cost of the plugin, against ``-p no:flux``."""
    with tempfile.TemporaryDirectory() as directory:
        # Block a name on our side too, so that both sides parse as many options.
        return compare(prepare_run(directory, "nothing"), prepare_run(directory, "flux"), count)


def scanning(count: int) -> Cost:
    """The cost of a distribution that lists the files of our package as pip does, and whose plugin is disabled."""
    with tempfile.TemporaryDirectory() as directory:
        installed, empty = Path(directory, "installed"), Path(directory, "empty")
        empty.mkdir()
        _write_distribution(installed)
        ours, theirs = (prepare_run(directory, "flux", PYTHONPATH=str(site)) for site in (installed, empty))
        return compare(ours, theirs, count)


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
