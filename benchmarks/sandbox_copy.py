"""What ``sandbox_copy=`` costs beside a plain sandbox: ``python -m benchmarks.sandbox_copy [--files N ...]``.

The project has small source files, a virtual environment of 10,000 files, a ``.git`` of 3,000 and a sparse input of
10 GiB. Each run starts an instance, runs and checks a batch script of one step, and stops. The variants take turns.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
import venv
from pathlib import Path

import pytest_flux

SCRATCH = "/p/scratch"


def fill(directory: Path, count: int, size: int) -> None:
    """Create ``count`` files of ``size`` bytes, 50 in each subdirectory."""
    for number in range(count):
        path = directory / f"part{number // 50}/file{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"x" * size)


def make_large_parts(project: Path) -> None:
    """Create the parts of the project that are not copied."""
    venv.create(project / "env", symlinks=True)
    fill(project / "env/lib", 10_000, 100)
    fill(project / ".git/objects", 3_000, 100)
    (project / "input.dat").touch()
    os.truncate(project / "input.dat", 10 * 2**30)


def run(project: Path, *, copy: bool) -> float:
    """Return the seconds of a whole test."""
    directory = project if copy else Path(SCRATCH)
    started = time.perf_counter()
    with pytest_flux.start(sandbox=SCRATCH, sandbox_copy=project if copy else ()) as site:
        script = f"#!/bin/bash\nflux run head -c 10 {project}/input.dat >log\n"
        site.run("flux batch -n1", input=script, cwd=directory, check=True)
        site.wait_all()[0].check()
        assert site.path(directory / "log").stat().st_size == 10
    return time.perf_counter() - started


def main() -> None:
    """Print a row for each number of source files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--files", type=int, nargs="+", default=[100, 1000, 5000], help="source files of 8 KiB")
    arguments = parser.parse_args()
    print(f"{'files':>6}{'sandbox':>10}{'sandbox_copy':>14}{'ratio':>7}")
    # A sandbox hides /tmp.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        project = Path(name)
        make_large_parts(project)
        for count in sorted(arguments.files):
            fill(project, count, 8192)
            pairs = [(run(project, copy=False), run(project, copy=True)) for _ in range(arguments.repeats)]
            plain, copied = map(statistics.median, zip(*pairs, strict=True))
            print(f"{count:>6}{plain:>8.2f} s{copied:>12.2f} s{copied / plain:>7.2f}", flush=True)


if __name__ == "__main__":
    main()
