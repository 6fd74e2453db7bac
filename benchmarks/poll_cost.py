"""One run of ``python -m benchmarks.polling --cost``: print the CPU time of each kind of poll as JSON.

This script uses only the public API, so that it can also measure an earlier release.
"""

from __future__ import annotations

import json
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil

import pytest_flux

POLLS = 60


def cpu_seconds() -> float:
    """The CPU time of this process, its finished children and its running descendants, such as brokers."""
    total = time.process_time() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    for process in psutil.Process().children(recursive=True):
        # psutil's own times are rounded to 10 ms.
        for path in Path(f"/proc/{process.pid}/task").glob("*/schedstat"):
            with suppress(OSError):
                total += int(path.read_text().split()[0]) / 1e9
    return total


def cost(loop: Callable[[int], None], polls: int = POLLS) -> float:
    """The CPU seconds of one round of a loop, after a warm-up."""
    loop(3)
    before = cpu_seconds()
    loop(polls)
    return (cpu_seconds() - before) / polls


def start_python(count: int) -> None:
    """The unit of the results."""
    for _ in range(count):
        subprocess.run([sys.executable, "-c", "pass"], check=True)


def poll_in_python(count: int) -> None:
    """Run ``flux jobs`` once a second."""
    for _ in range(count):
        subprocess.check_output(["flux", "jobs"])
        time.sleep(1)


def poll_in_bash(count: int) -> None:
    """The same in a shell script."""
    subprocess.check_output(["bash", "-ec", f"for _ in {{1..{count}}}; do flux jobs; sleep 1; done"])


def poll_and_log(flux: pytest_flux.FluxInstance, count: int) -> None:
    """Send a request and write a line once a second."""
    with tempfile.TemporaryFile("w") as log:
        for _ in range(count):
            print(flux.rpc("job-list.job-stats", {}), file=log, flush=True)
            time.sleep(1)


def cost_of_command(loop: Callable[[int], None]) -> float:
    """The cost of a poll beside a stand-in."""
    with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.environ(), flux.clock.follow():
        flux.program("solver", takes="1h")
        flux.submit(["solver"])
        return cost(loop)


def cost_beside_batch_job(nodes: int) -> float:
    """The cost of a request and a log line, beside a nested instance that runs a task on each node."""
    conf = {"fake-resources": {"nnodes": nodes, "cores-per-node": 1}}
    with pytest_flux.start(broker="embedded", clock="manual", conf=conf) as flux, flux.clock.follow(processes=True):
        flux.program("solver", takes="1h")
        flux.run(f"flux batch -N{nodes} --output=none --wrap flux run -N{nodes} solver", check=True)
        return cost(partial(poll_and_log, flux), 5 * POLLS)


def cost_of_event() -> float:
    """The cost of one of the events that ``advance()`` passes, beside a Python program that only polls."""

    def advance(count: int) -> None:
        flux.clock.advance(600 * count)

    with pytest_flux.start(broker="embedded", clock="manual", cores=1) as flux, flux.clock.follow(processes=True):
        for _ in range(POLLS + 3):
            flux.submit_mock(600)
        with subprocess.Popen([sys.executable, "-c", "import time\nwhile True: time.sleep(60)"]) as poller:
            try:
                return cost(advance)
            finally:
                poller.kill()


def measure() -> dict[str, float]:
    """All results of one run."""
    unit, small, large = cost(start_python), cost_beside_batch_job(4), cost_beside_batch_job(16)
    return {
        "P, in ms": unit * 1000,
        "Python runs `flux jobs`, in P": cost_of_command(poll_in_python) / unit,
        "bash runs `flux jobs; sleep 1`, in P": cost_of_command(poll_in_bash) / unit,
        "a request and a log line beside 4 nodes, in P": small / unit,
        "the same beside 16 nodes, in P": large / unit,
        "16 nodes / 4 nodes": large / small,
        "an event in advance() beside a polling program, in P": cost_of_event() / unit,
    }


if __name__ == "__main__":
    print(json.dumps(measure()))
