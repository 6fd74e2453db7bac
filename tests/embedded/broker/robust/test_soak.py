"""Ten minutes of mixed load: nothing grows once the history of jobs is full.

``python -m tests.embedded.broker.robust.test_soak [JOBS]`` prints memory and times as it goes.
"""

from __future__ import annotations

import itertools
import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

import pytest_flux
from pytest_flux import FluxInstance
from pytest_flux.client import Flux
from pytest_flux.client.kvs import Kvs

HISTORY = 1000
PORTION = 100
SAMPLES = 20
PUTS = 50

CONF = {"job-manager": {"inactive-num-limit": HISTORY}}
PROGRAMS = (
    ("true", 1),
    ("echo word; echo other >&2; exit 3", 1),
    ("head -c 20000 /dev/urandom | base64", 1),
    ("hostname", 4),
)


class Sample(NamedTuple):
    """The state after so many jobs: bytes of each broker, and seconds for a put (median)."""

    jobs: int
    memory: tuple[int, ...]
    put: float

    def __str__(self) -> str:
        memory = ", ".join(f"{size / 2**20:.1f}" for size in self.memory)
        return f"{self.jobs} jobs: brokers {memory} MiB; put {self.put * 1e3:.2f} ms"


def resident(pid: int) -> int:
    """Bytes of a process in memory that are no files."""
    match = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert match is not None
    return int(match[1]) << 10


def put_time(handle: Flux) -> float:
    """The median time of a put, in seconds."""
    kvs = Kvs(handle)
    times = []
    for number in range(PUTS):
        start = time.monotonic()
        kvs.put(f"put.{number}", "x" * 100)
        times.append(time.monotonic() - start)
    return sorted(times)[PUTS // 2]


def play(flux: FluxInstance, jobs: int) -> Iterator[Sample]:
    """Run jobs of all kinds, and between them use the KVS at each rank. Yields a sample now and then."""
    programs = itertools.cycle(PROGRAMS)
    with Flux(flux.uri) as handle:
        for portion in range(jobs // PORTION):
            running = []
            for script, nodes in itertools.islice(programs, PORTION - 1):
                running.append(flux.submit(script, nodes=nodes, num_tasks=nodes))
            running.append(flux.submit("sleep 1000"))
            running[-1].cancel()
            with Flux(flux.uri.replace("local-0", f"local-{portion % flux.size}")) as client:
                kvs = Kvs(client)
                kvs.put(f"rank.{portion % flux.size}", "y" * 1000)
                kvs.get(f"rank.{portion % flux.size}")
            for job in running:
                job.wait_event("clean")
            if (portion + 1) % (jobs // PORTION // SAMPLES) == 0:
                yield Sample((portion + 1) * PORTION, tuple(resident(b.pid) for b in flux.brokers), put_time(handle))


@pytest.mark.slow
@pytest.mark.soak
@pytest.mark.skipif(sys.platform != "linux", reason="without /proc")
def test_memory_does_not_grow() -> None:
    with pytest_flux.start(size=4, broker="embedded", conf=CONF) as flux:
        samples = list(play(flux, 20_000))
    full, last = samples[SAMPLES // 4], samples[-1]
    for before, after in zip(full.memory, last.memory, strict=True):
        assert after < 1.15 * before, "\n".join(map(str, samples))


def main() -> None:
    """Print the samples."""
    jobs = int(sys.argv[1]) if len(sys.argv) > 1 else 20_000
    start = time.monotonic()
    with pytest_flux.start(size=4, broker="embedded", conf=CONF) as flux:
        for sample in play(flux, jobs):
            print(f"{time.monotonic() - start:5.0f} s, {sample}", flush=True)


if __name__ == "__main__":
    main()
