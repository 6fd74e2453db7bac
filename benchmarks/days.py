"""How long days with faults take: ``python -m benchmarks.days --days 100``.

Each day has 12 hours, four nodes and 50 mock jobs of an hour. The days depend only on the seed, so two versions of
the package can be compared. On a busy machine, compare the CPU time, which includes all descendants.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import time

import psutil

from pytest_flux.faults import BadDay, bad_day, drain, kill, lose, preempt, stop_queue, time_out
from pytest_flux.launcher import forkserver

JOBS = 50


def make_day(draw: random.Random) -> BadDay:
    """A day with up to eight faults. There is no `refuse`, because each job is submitted only once."""
    faults = []
    for _ in range(draw.randint(0, 8)):
        kind, at = draw.choice((drain, kill, lose, preempt, stop_queue, time_out)), f"{draw.randrange(720)}m"
        if kind in (drain, lose):
            faults.append(kind(rank=draw.randint(1, 3), at=at))
        elif kind is stop_queue:
            faults.append(kind(at=at))
        else:
            faults.append(kind(job=draw.randint(1, JOBS), at=at))
    return bad_day(*faults)


def cpu_time() -> float:
    """CPU seconds of this process and its descendants, including those that have exited."""
    this, total = psutil.Process(), 0.0
    for process in (this, *this.children(recursive=True)):
        # The processes of the last instance may still be exiting.
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


def live(day: BadDay) -> int:
    """Run the jobs of a day, and return how many have succeeded."""
    with day.instance() as flux:
        jobs = [flux.submit_mock("1h", nodes=1, exclusive=True) for _ in range(JOBS)]
        return sum(job.wait() == 0 for job in jobs)


def main() -> None:
    """Print the time for all days."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--days", type=int, default=100)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    forkserver.keep()
    draw = random.Random(options.seed)
    days = [make_day(draw) for _ in range(options.days)]
    begin, used = time.monotonic(), cpu_time()
    succeeded = sum(map(live, days))
    print(f"{len(days)} days, {succeeded} of {len(days) * JOBS} jobs succeeded")
    print(f"{time.monotonic() - begin:.1f} s, {cpu_time() - used:.1f} s of CPU time")
    forkserver.close()


if __name__ == "__main__":
    main()
