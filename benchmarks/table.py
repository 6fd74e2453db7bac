"""Measure the table of ``docs/speed.rst``, and write it. ``--only`` also offers further measurements.

Run as ``python -m benchmarks.table --flux FLUX`` on an idle machine; it takes about three minutes. The two sides of a
row are measured one after the other or in turns, so compare them by their ratio.

If a measurement fails or hangs, the others go on, the page is left alone, and the exit code is 1. ``--only`` and
``--smoke`` also only print their rows.
"""

from __future__ import annotations

import argparse
import compileall
import os
import platform
import signal
import statistics
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest_flux
from benchmarks import (
    commands,
    large_site,
    pairs,
    plugin,
    polling,
    preset,
    replay,
    scale,
    short_runs,
    speed_page,
    stand_ins,
    submitting,
    unused,
)
from benchmarks.speed_page import format_number, format_seconds
from pytest_flux.launcher import forkserver

FLUX_START = (os.path.join(os.path.dirname(sys.executable), "flux-start"), "--broker=embedded")
LIMIT = 600
"""Seconds after which a measurement is abandoned."""


class Setup(NamedTuple):
    """The programs to compare with, and whether to use the smallest sizes."""

    flux: str
    fluxion: str
    accasim: str
    is_smoke: bool

    def size(self, full: int, smallest: int = 1) -> int:
        """The number of rounds, jobs or brokers."""
        return smallest if self.is_smoke else full


class Row(NamedTuple):
    """Seconds for pytest-flux, and for whatever ``beside`` names, if anything does the same work."""

    what: str
    ours: float
    beside: str = ""
    theirs: float = 0.0

    def cells(self) -> list[str]:
        """The text of each column."""
        if not self.beside:
            return [self.what, format_seconds(self.ours), "", ""]
        ratio = f"{format_number(self.theirs / self.ours)} times as fast"
        return [self.what, format_seconds(self.ours), f"{self.beside}: {format_seconds(self.theirs)}", ratio]


def unused_rows(setup: Setup) -> Iterator[Row]:
    """The cost of the plugin. It is smaller than the noise of one run, so it needs many rounds."""
    ours, theirs, _ = unused.loading(setup.size(unused.ROUNDS))
    yield Row("pytest, if no test uses the plugin", ours, "``-p no:flux``", theirs)
    ours, theirs, _ = unused.scanning(setup.size(unused.ROUNDS))
    yield Row("pytest's scan of our wheel's files", ours, "not installed", theirs)


def fixture_rows(setup: Setup) -> Iterator[Row]:
    """The cost of the fixture."""
    for what, scope in (("its own instance", "function"), ("a reused instance", "session")):
        with tempfile.TemporaryDirectory() as directory:
            measure, option = partial(plugin.each_test, Path(directory)), f"--flux-scope={scope}"
            ours = measure(setup.size(100, 2), "--flux-broker=embedded", option)
            theirs = measure(setup.size(8, 2), "--flux-broker=system", option, path=os.path.dirname(setup.flux))
        yield Row(f"a test with {what}", statistics.median(ours), "flux-core", statistics.median(theirs))


def short_rows(setup: Setup) -> Iterator[Row]:
    """A short instance, and the commands that tools run most."""
    for what, (theirs, ours) in short_runs.measure([(setup.flux, "start"), FLUX_START], setup.size(11)):
        yield Row(what, ours, "flux-core", theirs)


def start_rows(setup: Setup) -> Iterator[Row]:
    """The cost of starting and stopping a large instance."""
    many = (f"-s{setup.size(256, 2)}", "true")
    bare = (setup.flux, "start", "-Sbroker.rc1_path=", "-Sbroker.rc3_path=")
    ours, theirs = pairs.run([*FLUX_START, *many]), pairs.run([*bare, *many])
    yield Row(f"``flux-start {many[0]} true``", ours, "flux-core without services", theirs)


def coverage_rows(setup: Setup) -> Iterator[Row]:
    """A command whose coverage is measured."""
    with tempfile.TemporaryDirectory() as directory, pytest_flux.start(broker="embedded") as flux:
        settings = Path(directory, "coveragerc")
        settings.write_text(f"[run]\npatch = subprocess\nsource = {directory}\ndata_file = {directory}/data\n")
        argv, environ = commands.command_lines(flux)[0]
        covered = {**environ, "COVERAGE_PROCESS_START": str(settings)}
        ours, theirs, _ = pairs.compare(argv, argv, setup.size(11), covered, environ)
    yield Row(f"``flux {commands.COMMANDS[0]}`` under coverage", ours, "without coverage", theirs)


def measure_engines(setup: Setup, key: str, count: int) -> list[float]:
    """The first figure of a row of ``benchmarks.scale``, for the embedded broker and for flux-core."""
    figures = []
    for name, start in (("here", FLUX_START), ("real", (setup.flux, "start"))):
        text = scale.Side(name, start, sys.executable).measure(key, scale.ROWS[key], count, LIMIT * 2 / 3)
        if not text[:1].isdigit():
            raise RuntimeError(f"{start[0]} has no result for {key}: {text}")
        figures.append(float(text.split()[0]))
    return figures


def job_rows(setup: Setup) -> Iterator[Row]:
    """Short jobs."""
    count = setup.size(500, 4)
    ours, theirs = measure_engines(setup, "jobs", count)
    yield Row(f"{count:,} jobs of ``true``", count / ours, "flux-core", count / theirs)


def data_rows(setup: Setup) -> Iterator[Row]:
    """Keys, values and output."""
    for what, key, count, unit in (
        ("put a key into a KVS directory of {:,}", "puts-10k", setup.size(10_000, 20), 0.001),
        ("put and get a value of {} MiB", "value-16", setup.size(16), 1),
        ("{} MiB of output from two ranks", "output", setup.size(32), 1),
    ):
        ours, theirs = measure_engines(setup, key, count)
        yield Row(what.format(count), ours * unit, "flux-core", theirs * unit)


def tool_rows(setup: Setup) -> Iterator[Row]:
    """Tools on a modelled site."""
    yield Row("the example ``test_retries_once``", submitting.example(setup.size(3)))
    small, large = stand_ins.compare(stand_ins.run_in_batch_job, "manual", setup.size(3))
    yield Row("a stand-in on 1,000 nodes of 96 cores, in a batch job", large, "on one core", small)


def preset_rows(setup: Setup) -> Iterator[Row]:
    """The cost of the recommended settings. ``benchmarks.preset`` has more rows."""
    count = setup.size(preset.FEW)
    ours, theirs, _ = preset.batch_jobs(count, "wait_all()", setup.size(5))
    yield Row(f"{count} queued batch jobs with the recommended preset", ours, "default settings", theirs)


def polling_rows(setup: Setup) -> Iterator[Row]:
    """A Python loop that runs ``flux jobs`` once a second. ``benchmarks.polling`` also measures one in bash."""
    seconds = setup.size(polling.SECONDS, 3)
    ours, theirs = (polling.measure("Python", seconds, stretch=stretch) for stretch in ("5s", False))
    what = f'poll a {seconds / 3600:.2g}-hour job with ``stretch="5s"`` ({ours.polls:,} polls)'
    yield Row(what, ours.seconds, f"without ({theirs.polls:,} polls)", theirs.seconds)


def site_rows(setup: Setup) -> Iterator[Row]:
    """Queued jobs on a large site. Fluxion gets fewer, because a thousand would take it five minutes."""
    count = setup.size(1000, 2)
    small, large = (large_site.measure("embedded", nodes, count) for nodes in (large_site.SMALL, large_site.LARGE))
    what = f"{count:,} queued jobs on {large_site.LARGE:,} nodes"
    yield Row(what, large.seconds, f"on {large_site.SMALL:,} nodes", small.seconds)
    count = setup.size(300, 2)
    ours, theirs = (large_site.measure(broker, large_site.SMALL, count) for broker in ("embedded", setup.fluxion))
    yield Row(f"{count:,} queued jobs on {large_site.SMALL:,} nodes", ours.seconds, "Fluxion", theirs.seconds)


def simulator_rows(setup: Setup) -> Iterator[Row]:
    """Replays, beside another simulator."""
    jobs = list(replay.lublin(setup.size(5000, 50)))
    for policy, their_policy in (("fcfs", "fcfs"), ("easy", "published")):
        ours = submitting.timed(partial(pytest_flux.replay, jobs, 128, policy=policy))
        theirs = submitting.timed(partial(replay.simulate, setup.accasim, their_policy, jobs, 128))
        yield Row(f"replay {len(jobs):,} jobs with ``{policy}``", ours, "AccaSim", theirs)


def replay_rows(setup: Setup) -> Iterator[Row]:
    """Replays, beside shorter and simpler ones."""
    count = setup.size(5000, 50)
    jobs = replay.jobs_of_many_users(4 * count)
    easy = partial(pytest_flux.replay, jobs[:count], 128, policy="easy")
    # Each day, another node is down for an hour.
    failures = [(day, 86_400.0 * day, 86_400.0 * day + 3600) for day in range(30)]
    failing, plain = submitting.timed(partial(easy, failures=failures)), submitting.timed(easy)
    yield Row(f"replay {count:,} jobs of 50 users with ``failures``", failing, "without", plain)
    overloaded = partial(pytest_flux.replay, policy="easy", spacing=0.4, priority="fair-share")
    few, many = (submitting.timed(partial(overloaded, part, 128)) for part in (jobs[:count], jobs))
    yield Row(f"replay {len(jobs):,} jobs with fair share, overloaded", many, f"{count:,} jobs", few)


MEASUREMENTS = {
    function.__name__.removesuffix("_rows"): function
    for function in (
        *(unused_rows, fixture_rows, short_rows, start_rows, coverage_rows, job_rows, data_rows),
        *(tool_rows, preset_rows, polling_rows, site_rows, simulator_rows, replay_rows),
    )
}
ON_PAGE = ("fixture", "short", "job")
"""These compare with flux-core. The first row is the headline of the README."""


def describe_machine(flux: str) -> str:
    """The sentence above the table."""
    cpu, core = speed_page.describe_cpu(), speed_page.describe_flux(flux)
    return f"Measured in one run on {cpu}, with Python {platform.python_version()} and {core}."


def write_page(machine: str, rows: list[Row]) -> None:
    """Replace the table on the page, and the headline."""
    table = [["Task", "pytest-flux", "flux-core", "Times as fast"]]
    for what, ours, _, theirs in rows:
        table.append([what, format_seconds(ours), format_seconds(theirs), format_number(theirs / ours)])
    speed_page.write(f"{machine}\n\n{speed_page.render(table)}")
    speed_page.write_headline(rows[0].ours)


def abandon(*_: object) -> None:
    """Handle SIGALRM. Our client would take a TimeoutError for one of its own."""
    raise RuntimeError(f"no result after {LIMIT} s")


def main() -> int:
    """Print each row as it is measured; 1 if a measurement has failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--flux", required=True, help="the flux command of a bare flux-core")
    parser.add_argument("--fluxion", default="", help="for --only site: the flux command of a Flux with Fluxion")
    parser.add_argument("--accasim", default="", metavar="PYTHON", help="for --only simulator: a Python with accasim")
    parser.add_argument("--only", nargs="+", choices=MEASUREMENTS, help="the measurements to make")
    parser.add_argument("--smoke", action="store_true", help="use the smallest sizes, to check that everything runs")
    options = parser.parse_args()
    for name, option in (("site", "fluxion"), ("simulator", "accasim")):
        if name in (options.only or ()) and not getattr(options, option):
            parser.error(f"--only {name} needs --{option}")
    setup = Setup(options.flux, options.fluxion, options.accasim, options.smoke)
    machine = describe_machine(setup.flux)
    compileall.compile_dir(pytest_flux.__path__[0], quiet=1)
    signal.signal(signal.SIGALRM, abandon)
    forkserver.keep()
    rows, failed = [], []
    for name in options.only or ON_PAGE:
        started = time.monotonic()
        signal.alarm(LIMIT)
        try:
            for row in MEASUREMENTS[name](setup):
                print(*row.cells(), sep=" | ", flush=True)
                rows.append(row)
        except Exception:  # noqa: BLE001 - the other measurements are still wanted
            traceback.print_exc()
            failed.append(name)
        signal.alarm(0)
        print(f"({name} took {time.monotonic() - started:.0f} s)", flush=True)
    forkserver.close()
    if failed:
        print("failed:", *failed, file=sys.stderr)
    elif not options.only and not options.smoke:
        write_page(machine, rows)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
