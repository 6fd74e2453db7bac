"""How well the default ``bad_days()`` finds bugs: ``python -m benchmarks.bad_days``.

For each driver in ``drivers.py``, it prints the day on which the planted bug is found, the time until that day is
shrunk, how often the shrunk day reproduces the bug, on how many days the correct driver fails, and the share of those
days on which a fault ends a job. The exit code is 1 if a figure misses its goal; the time to shrink does not count.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from hypothesis import given, seed, settings

import pytest_flux
from benchmarks import drivers
from pytest_flux.faults import BadDay
from pytest_flux.launcher import forkserver

Driver = Callable[[Path, bool], None]
DRIVERS = {
    name: getattr(drivers, name) for name in ("polling", "executor", "coroutines", "threads", "shell", "batch")
}
SEARCH_DAYS = 30


class WrongResult(Exception):
    """A task did not succeed exactly once."""


def live(driver: Driver, day: BadDay, *, buggy: bool) -> bool:
    """Run a driver on a day. Return whether a fault has ended a job. Raises WrongResult."""
    with tempfile.TemporaryDirectory() as name, day.instance() as flux:
        directory = Path(name)
        driver(directory, buggy)
        flux.faults.end()
        # Let jobs finish that the driver has lost track of.
        for job in flux.client.jobs.list(["state"], constraint={"states": ["active"]}):
            flux.job(job["id"]).wait()
        jobs = flux.client.jobs.list(["name", "result"])
        if driver is drivers.batch:
            done = Counter({path.stem: 1 for path in directory.glob("*.done")})
        else:
            done = Counter(job["name"] for job in jobs if job["result"] == "COMPLETED")
    if done != Counter(drivers.TASKS):
        raise WrongResult(dict(done))
    return any(job["result"] != "COMPLETED" for job in jobs)


def explore(driver: Driver, run: Callable[[BadDay], None], count: int, number: int) -> None:
    """Call ``run`` as a Hypothesis test with the default days."""
    days = pytest_flux.bad_days(mock=None if driver is drivers.batch else "10m")

    @seed(f"{driver.__name__} {number}")
    @settings(max_examples=count, deadline=None, database=None)
    @given(days)
    def test(day: BadDay) -> None:
        run(day)

    test()


def report_surprise(driver: Driver, day: BadDay, error: Exception) -> None:
    """Print a failure that is not the planted bug."""
    print(f"{driver.__name__}: FALSE ALARM on {day!r}")
    traceback.print_exception(error, file=sys.stdout)


def find_bug(driver: Driver, number: int, repeats: int) -> bool:
    """Search for the planted bug, shrink its day and repeat that. Return whether the goals are met."""
    runs: list[tuple[BadDay, bool]] = []
    surprises: list[BadDay] = []

    def fails(day: BadDay) -> bool:
        try:
            live(driver, day, buggy=True)
        except WrongResult:
            return True
        except Exception as error:  # noqa: BLE001 - counted and shown
            surprises.append(day)
            report_surprise(driver, day, error)
        return False

    def run(day: BadDay) -> None:
        runs.append((day, fails(day)))
        if runs[-1][1]:
            raise WrongResult

    start = time.monotonic()
    with suppress(WrongResult):
        explore(driver, run, SEARCH_DAYS, number)
    seconds = time.monotonic() - start
    failures = [index for index, (_, has_failed) in enumerate(runs) if has_failed]
    if not failures:
        print(f"{driver.__name__}: bug NOT found in {len(runs)} days")
        return False
    day = runs[failures[-1]][0]
    reproduced = sum(fails(day) for _ in range(repeats))
    print(f"{driver.__name__}: bug found on day {failures[0] + 1}, shrunk after {len(runs)} runs and {seconds:.0f} s")
    print(f"{driver.__name__}: reproduced {reproduced} of {repeats} times: {day!r}")
    return reproduced == repeats and not surprises


def try_correct(driver: Driver, number: int, count: int) -> bool:
    """Run the correct driver on ``count`` days. Return whether the goals are met."""
    outcomes: Counter[str] = Counter()

    def run(day: BadDay) -> None:
        try:
            outcomes["hit" if live(driver, day, buggy=False) else "missed"] += 1
        except Exception as error:  # noqa: BLE001 - counted and shown
            outcomes["failed"] += 1
            report_surprise(driver, day, error)

    start = time.monotonic()
    explore(driver, run, count, number)
    share = outcomes["hit"] / outcomes.total()
    print(
        f"{driver.__name__}: the correct driver failed on {outcomes['failed']} of {outcomes.total()} days;"
        f" {share:.0%} of them ended a job; {time.monotonic() - start:.0f} s"
    )
    return not outcomes["failed"] and share >= 0.8


def main() -> int:
    """Print the figures of all drivers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("drivers", nargs="*", help=f"default: {' '.join(DRIVERS)}")
    parser.add_argument("--days", type=int, default=200, help="days for each correct driver")
    parser.add_argument("--repeats", type=int, default=10, help="runs of each shrunk day; 0 skips the search")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    forkserver.keep()
    met = []
    for name in options.drivers or DRIVERS:
        if options.repeats:
            met.append(find_bug(DRIVERS[name], options.seed, options.repeats))
        if options.days:
            met.append(try_correct(DRIVERS[name], options.seed, options.days))
    forkserver.close()
    return not all(met)


if __name__ == "__main__":
    sys.exit(main())
