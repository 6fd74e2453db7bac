"""What pytest-flux adds to a pytest run of one empty test.

Run as ``python -m benchmarks.unused`` on an idle machine; it takes about two minutes. Loading the
plugin is measured against ``-p no:flux``. That option does not stop pytest from scanning the list of each plugin's
installed files, so the scan is measured separately. An editable installation lists few files, and a wheel all.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from importlib.metadata import entry_points
from importlib.util import cache_from_source
from pathlib import Path

import pytest_flux
from benchmarks import pairs

BOUND = 1.10
ROUNDS = 100


def _empty_run(directory: str) -> list[str]:
    test = Path(directory, "test_it.py")
    test.write_text("def test(): pass\n")
    # Other plugins would add noise, and import modules for which we would otherwise pay.
    others = [plugin.name for plugin in entry_points(group="pytest11") if plugin.name != "flux"]
    return [sys.executable, "-m", "pytest", *(f"-pno:{name}" for name in (*others, "cacheprovider")), str(test)]


def loading(rounds: int) -> pairs.Comparison:
    """The cost of the plugin, against ``-p no:flux``."""
    with tempfile.TemporaryDirectory() as directory:
        command, environ = _empty_run(directory), {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
        return pairs.compare(command, [*command, "-pno:flux"], rounds, environ, environ)


def scanning(rounds: int) -> pairs.Comparison:
    """The cost of a distribution that lists the files of our package as pip does, and whose plugin is disabled."""
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryDirectory() as site:
        _write_distribution(Path(site))
        command = [*_empty_run(directory), "-pno:flux"]
        return pairs.compare(command, command, rounds, {**os.environ, "PYTHONPATH": site})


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
    """Print both costs; 1 if loading the plugin exceeds its bound."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=ROUNDS, help="the number of pairs of runs for each cost")
    count = parser.parse_args().pairs
    ratio = loading(count).ratio
    print(f"loading the plugin: {ratio - 1:+.1%}, bound {BOUND - 1:.0%}", flush=True)
    print(f"scanning the files of a wheel: {scanning(count).ratio - 1:+.1%}")
    return int(ratio > BOUND)


if __name__ == "__main__":
    sys.exit(main())
