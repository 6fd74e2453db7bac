"""Measure every row of the table in ``docs/speed.rst``, and write the table.

Run as ``python -m benchmarks.table --flux FLUX --fluxion FLUX --accasim PYTHON`` on an idle machine; it takes about
ten minutes. The two sides of a row are measured one after the other or in turns, so compare them by their ratio.
"""

from __future__ import annotations

import argparse
import compileall
import os
import platform
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest_flux
from benchmarks import commands, large_site, pairs, plugin, replay, scale, stand_ins, submitting
from pytest_flux.launcher import forkserver

PAGE = Path(__file__).parent.parent / "docs" / "speed.rst"
BEGIN, END = ".. benchmarks.table writes from here\n", ".. to here\n"
FLUX_START = os.path.join(os.path.dirname(sys.executable), "flux-start")


class Row(NamedTuple):
    """Seconds for pytest-flux, and for whatever ``beside`` names."""

    what: str
    ours: float
    beside: str
    theirs: float

    def cells(self) -> list[str]:
        """The text of each column."""
        ratio = f"{self.ours / self.theirs:.3g}"
        return [self.what, format_seconds(self.ours), f"{self.beside}: {format_seconds(self.theirs)}", ratio]


def format_seconds(seconds: float) -> str:
    """Three significant digits, in seconds or milliseconds."""
    return f"{seconds:.3g} s" if seconds >= 0.9995 else f"{seconds * 1000:.3g} ms"


def plugin_rows(flux: str) -> Iterator[Row]:
    """The cost of the plugin and of its fixture."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        used, unused = plugin.time_unused(directory, 41)
        yield Row("pytest, if no test uses the plugin", used, "without the plugin", unused)
        for what, scope in (("its own instance", "function"), ("a reused instance", "session")):
            measure = partial(plugin.each_test, directory)
            ours = measure(100, "--flux-broker=embedded", f"--flux-scope={scope}")
            theirs = measure(10, "--flux-broker=system", f"--flux-scope={scope}", path=os.path.dirname(flux))
            yield Row(f"a test with {what}", statistics.median(ours), "flux-core", statistics.median(theirs))


def start_rows(flux: str) -> Iterator[Row]:
    """The cost of starting and stopping an instance."""
    start = [FLUX_START, "--broker=embedded"]
    ours, theirs, _ = pairs.compare([*start, "-s1", "true"], [flux, "start", "-s1", "true"], 5)
    yield Row("``flux-start -s1 true``", ours, "flux-core", theirs)
    bare = [flux, "start", "-Sbroker.rc1_path=", "-Sbroker.rc3_path="]
    for size, rounds in ((1, 11), (256, 1)):
        ours, theirs, _ = pairs.compare([*start, f"-s{size}", "true"], [*bare, f"-s{size}", "true"], rounds)
        yield Row(f"``flux-start -s{size} true``", ours, "flux-core without services", theirs)


def command_rows(flux: str) -> Iterator[Row]:
    """The commands that tools poll with: one that flux-core writes in C, and one that it writes in Python."""
    with pytest_flux.start(broker="embedded") as embedded, pytest_flux.start(broker=flux) as real:
        lines = zip(commands.COMMANDS, commands.command_lines(embedded), commands.command_lines(real), strict=True)
        for name, (our_argv, our_environ), (their_argv, their_environ) in lines:
            if name.startswith(("job status", "jobs")):
                ours, theirs, _ = pairs.compare(our_argv, their_argv, 21, our_environ, their_environ)
                yield Row(f"``flux {name.format(job='ID')}``", ours, "flux-core", theirs)


def throughput_rows(flux: str) -> Iterator[Row]:
    """Jobs, keys and output, on both engines."""
    sides = (
        scale.Side("here", (FLUX_START, "--broker=embedded"), sys.executable),
        scale.Side("real", (flux, "start"), sys.executable),
    )
    for what, key, count, to_seconds in (
        ("1,000 jobs of ``true``", "jobs", 1000, lambda rate: 1000 / rate),
        ("put a key into a KVS directory of 10,000", "puts-10k", 10_000, lambda ms: ms / 1000),
        ("put and get a value of 16 MiB", "value-16", 16, float),
        ("64 MiB of output from two ranks", "output", 64, float),
    ):
        figures = (side.measure(key, scale.ROWS[key], count, None) for side in sides)
        ours, theirs = (to_seconds(float(text.split()[0])) for text in figures)
        yield Row(what, ours, "flux-core", theirs)


def site_rows(flux: str, fluxion: str) -> Iterator[Row]:
    """Tools on a modelled site."""
    ours, theirs = submitting.example(flux, 5)
    yield Row("the README's second example", ours, "flux-core, two empty batch jobs", theirs)
    small, large = stand_ins.compare(stand_ins.run_in_batch_job, "manual", 5)
    yield Row("a stand-in on 1,000 × 96 cores, in a batch job", large, "on one core", small)  # noqa: RUF001
    sides = (("embedded", large_site.SMALL), ("embedded", large_site.LARGE), (fluxion, large_site.SMALL))
    small, large, real = (large_site.measure(broker, nodes, 1000).seconds for broker, nodes in sides)
    yield Row("1,000 queued jobs on 1,000 nodes", small, "Fluxion", real)
    yield Row("1,000 queued jobs on 11,000 nodes", large, "on 1,000 nodes", small)


def replay_rows(accasim: str) -> Iterator[Row]:
    """Replays, beside another simulator and beside a shorter trace."""
    jobs = list(replay.lublin(10_000))
    for policy, their_policy in (("fcfs", "fcfs"), ("easy", "published")):
        ours = submitting.timed(partial(pytest_flux.replay, jobs, 128, policy=policy))
        theirs = submitting.timed(partial(replay.simulate, accasim, their_policy, jobs, 128))
        yield Row(f"replay 10,000 jobs with ``{policy}``", ours, "AccaSim", theirs)
    jobs = replay.jobs_of_many_users(40_000)
    overloaded = partial(pytest_flux.replay, policy="easy", spacing=0.4, priority="fair-share")
    few, many = (submitting.timed(partial(overloaded, jobs[:count], 128)) for count in (10_000, 40_000))
    yield Row("replay 40,000 jobs with fair share, overloaded", many, "10,000 jobs", few)


def describe_machine(flux: str) -> str:
    """The sentence above the table."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text(encoding="utf-8"))
    version = subprocess.check_output([flux, "version"], text=True).split()[1]
    cpu = f"{os.cpu_count()} cores ({model[1] if model else platform.machine()})"
    return f"Measured in one run on {cpu}, with Python {platform.python_version()} and flux-core {version}."


def render(rows: list[Row]) -> str:
    """A reStructuredText table."""
    table = [["Task", "pytest-flux", "Compared with", "Ratio"], *(row.cells() for row in rows)]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    rule = ["=" * width for width in widths]
    lines = [rule, table[0], rule, *table[1:], rule]
    return "".join("  ".join(map(str.ljust, line, widths)).rstrip() + "\n" for line in lines)


def main() -> None:
    """Print each row as it is measured, and write the page at the end."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--flux", required=True, help="the flux command of a bare flux-core")
    parser.add_argument("--fluxion", required=True, help="the flux command of a Flux with Fluxion")
    parser.add_argument("--accasim", required=True, metavar="PYTHON", help="a Python that has accasim")
    options = parser.parse_args()
    compileall.compile_dir(pytest_flux.__path__[0], quiet=1)
    forkserver.keep()
    rows = []
    for group in (
        plugin_rows(options.flux),
        start_rows(options.flux),
        command_rows(options.flux),
        throughput_rows(options.flux),
        site_rows(options.flux, options.fluxion),
        replay_rows(options.accasim),
    ):
        for row in group:
            print(*row.cells(), sep=" | ", flush=True)
            rows.append(row)
    forkserver.close()
    text = PAGE.read_text(encoding="utf-8")
    table = f"{BEGIN}\n{describe_machine(options.flux)}\n\n{render(rows)}\n{END}"
    PAGE.write_text(text.partition(BEGIN)[0] + table + text.partition(END)[2], encoding="utf-8")


if __name__ == "__main__":
    main()
