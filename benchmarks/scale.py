"""The table of scale: what thousands of jobs, nodes, brokers and keys cost, beside another tree and a real Flux.

Run as ``python -m benchmarks.scale [--beside PYTHON] [--system FLUX] [--full] [--limit SECONDS] [NAME...]``.
``--beside`` names the Python of a virtual environment that has another version of pytest-flux. Without ``--full``,
rows that take minutes are done with less; their names say with how much. ``NAME=COUNT`` does a row with that much. A
side that takes longer than the limit is stopped.

The sides take turns, row by row, but for the longest row, in which each keeps one processor busy. A side that cannot
do a row has a dash: a real Flux has no clock that jumps. Where only the start is measured, it loads no modules.
"""

from __future__ import annotations

import argparse
import os
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from pytest_flux.client import Flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.client.kvs import Kvs

_AT_ONCE = 1000
_PUTS = 20


# -- what is measured within an instance, by the client of the side


def _resident(flux: Flux) -> float:
    """MiB of rank 0."""
    with open(f"/proc/{flux.getattr('broker.pid')}/statm") as file:
        return int(file.read().split()[1]) * resource.getpagesize() / 2**20


def _cpu(flux: Flux) -> float:
    """Seconds of processor time that rank 0 has used."""
    with open(f"/proc/{flux.getattr('broker.pid')}/stat") as file:
        user, system = file.read().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _run_all(flux: Flux, specs: list[dict[str, Any]]) -> float:
    """Seconds from the first submission until no job is active."""
    began = time.perf_counter()
    for rpc in [flux.jobs.begin_submit(spec) for spec in specs]:
        rpc.get()
    flux.rpc("job-manager.drain").get()
    return time.perf_counter() - began


def jobs(flux: Flux, count: int) -> str:
    """Run jobs of ``true``. What a job costs is measured in the second half, when caches are full."""
    spec = from_command(["true"], environment={"PATH": os.environ.get("PATH", os.defpath)})
    _run_all(flux, [spec] * 10)
    rates, sizes, batch = [], [_resident(flux)], min(count, _AT_ONCE)
    for _ in range(count // batch):
        rates.append(batch / _run_all(flux, [spec] * batch))
        sizes.append(_resident(flux))
    half = len(rates) // 2
    grown = (sizes[-1] - sizes[half]) * 1024 / ((len(rates) - half) * batch)
    return f"{rates[0]:.1f} -> {rates[-1]:.1f} jobs/s, {grown:.1f} KiB/job, {sizes[0]:.0f} -> {sizes[-1]:.0f} MiB"


def mock(flux: Flux, count: int, nodes: int = 1) -> str:
    """Run jobs that only take time, a minute each."""
    from pytest_flux.client.jobspec import MOCK_COMMAND, set_mock

    spec = from_command(MOCK_COMMAND, tasks=nodes, nodes=nodes, exclusive=True, duration=100.0, environment={})
    set_mock(spec, 60.0)
    before = _cpu(flux)
    return f"{_run_all(flux, [spec] * count):.2f} s, {_cpu(flux) - before:.2f} s of CPU"


def wide(flux: Flux, count: int) -> str:
    """The same with 500 nodes each."""
    return mock(flux, count, 500)


def array(flux: Flux, count: int) -> str:
    """Submit jobs with one command, and run them two at a time."""
    began, before = time.perf_counter(), _cpu(flux)
    subprocess.run(["flux", "submit", "--quiet", f"--cc=1-{count}", "-c1", "--mock=60s"], check=True)
    command = resource.getrusage(resource.RUSAGE_CHILDREN)
    flux.rpc("job-manager.drain").get()
    took, used = time.perf_counter() - began, _cpu(flux) - before + command.ru_utime + command.ru_stime
    return f"{took:.1f} s, {used / count * 1e6:.0f} µs of CPU a job, {_resident(flux):.0f} MiB"


def trace(flux: Flux, count: int) -> str:
    """Replay a trace with a job a minute, each of which takes a node for an hour."""
    from pytest_flux.embedded.traces.formats import TraceJob
    from pytest_flux.embedded.traces.on_instance import replay_on

    names = (str(number) for number in range(count))
    traced = [TraceJob(name, 60.0 * place, 3600.0, 1, 7200.0) for place, name in enumerate(names)]
    began, before = time.perf_counter(), _cpu(flux)
    replay_on(flux, traced)
    return f"{time.perf_counter() - began:.1f} s, {_cpu(flux) - before:.1f} s of CPU, {_resident(flux):.0f} MiB"


def puts(flux: Flux, count: int) -> str:
    """Put one more key into a directory of that many."""
    for start in range(0, count, 10_000):
        transaction = Kvs(flux).transaction()
        for number in range(start, min(start + 10_000, count)):
            transaction.put(f"dir.key{number:06}", str(number))
        transaction.commit()
    began = time.perf_counter()
    for number in range(_PUTS):
        Kvs(flux).put(f"dir.key{number * count // _PUTS:06}", "again")
    return f"{(time.perf_counter() - began) / _PUTS * 1000:.2f} ms"


def value(flux: Flux, size: int) -> str:
    """Put and get one value of random bytes."""
    data = os.urandom(size << 20)
    began = time.perf_counter()
    Kvs(flux).put("big", data)
    assert Kvs(flux).get("big") == data
    return f"{time.perf_counter() - began:.3f} s"


def output(flux: Flux, size: int) -> str:
    """Read what two tasks write, each at a rank."""
    task = f"tr '\\0' x </dev/zero | head -c {size << 19}"
    command = ["flux", "run", "-N2", "-n2", "-o", "output.limit=1G", "sh", "-c", task]
    began = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as job:
        assert job.stdout is not None
        read = 0
        while data := job.stdout.read(1 << 20):
            read += len(data)
    assert read == size << 20, f"{read} bytes of {size << 20}"
    return f"{time.perf_counter() - began:.2f} s"


# -- the rows


class Row(NamedTuple):
    """``inside`` is measured in an instance that ``start`` (options of flux-start) makes; without it, the start is.

    ``quick`` is how much a run does, ``full`` what the table asks for. ``clock`` says that time must jump.
    """

    what: str
    goal: str
    quick: int
    full: int
    inside: Callable[[Flux, int], str] | None = None
    start: tuple[str, ...] = ("-s1",)
    clock: bool = False


def _cluster(nodes: int) -> tuple[str, ...]:
    return "-s1", "--clock=auto", f"--conf=fake-resources.nnodes={nodes}", "--conf=fake-resources.cores-per-node=1"


_HISTORY = "-s1", "--conf=job-manager.inactive-num-limit=500"

ROWS = {
    "boot": Row("flux-start -s{} true", "45 ms of CPU", 1, 1),
    "boot-256": Row("flux-start -s{} true", "2.5 s", 64, 256),
    "boot-1024": Row("flux-start -s{} true", "10 s", 128, 1024),
    "jobs": Row("{} jobs of true, the last 500 kept", "flat, 1 KiB/job", 2000, 20_000, jobs, _HISTORY),
    "mock": Row("{} mock jobs on 1,000 nodes", "2 s", 5000, 5000, mock, _cluster(1000), clock=True),
    "wide": Row("{} jobs of 500 nodes on 10,000", "2 s", 1000, 1000, wide, _cluster(10_000), clock=True),
    "array": Row(
        "array of {} mock jobs on 2 cores", "1,000 µs a job", 10_000, 10_000, array, _cluster(2), clock=True
    ),
    "trace": Row(
        "{} mock jobs on 10,000 nodes", "600 s, 2 GB", 10_000, 1_000_000, trace, _cluster(10_000), clock=True
    ),
    "puts-1k": Row("put into a directory of {}", "2 ms", 1000, 1000, puts),
    "puts-10k": Row("put into a directory of {}", "2 ms", 10_000, 10_000, puts),
    "puts-100k": Row("put into a directory of {}", "2 ms", 100_000, 100_000, puts),
    "value-16": Row("value of {} MiB", "0.3 s", 16, 16, value),
    "value-64": Row("value of {} MiB", "1.2 s", 64, 64, value),
    "output": Row("{} MiB of output through two ranks", "10 s a GiB", 64, 1024, output, ("-s2",)),
}


class Side(NamedTuple):
    """Whom we measure. ``start`` begins the command that starts an instance; ``python`` runs this file in it."""

    name: str
    start: tuple[str, ...]
    python: str

    def measure(self, key: str, row: Row, count: int, limit: float | None) -> str:
        """The figures of one row, or a dash."""
        if row.clock and self.name == "real":
            return "-"
        options = row.start if row.inside is not None else (f"-s{count}",)
        if row.inside is None and self.name == "real":
            # Its modules on a thousand brokers are more than a machine can hold.
            options += ("-Sbroker.rc1_path=", "-Sbroker.rc3_path=")
        program = ("true",) if row.inside is None else (self.python, __file__, "--inside", key, str(count))
        before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
        start = subprocess.Popen(
            [*self.start, *options, *program],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            stdout, stderr = start.communicate(timeout=limit)
        except subprocess.TimeoutExpired:
            start.terminate()
            start.communicate()
            return f"> {limit:.0f} s"
        took, after = time.perf_counter() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
        if start.returncode:
            sys.stderr.write(f"{self.name}, {key}: {stderr[-400:]}\n")
            return "-"
        used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        return stdout.strip() if row.inside is not None else f"{took:.2f} s, {used * 1000:.0f} ms of CPU"


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--beside", metavar="PYTHON", help="the Python that has another pytest-flux")
    parser.add_argument(
        "--system", metavar="FLUX", default=os.environ.get("PYTEST_FLUX_SYSTEM") or shutil.which("flux")
    )
    parser.add_argument("--full", action="store_true", help="do all of each row, which takes half an hour")
    parser.add_argument("--limit", metavar="SECONDS", type=float, help="how long a side may take for a row")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    parser.add_argument("names", nargs="*", metavar="NAME[=COUNT]", help=f"rows: {', '.join(ROWS)} (default: all)")
    arguments = parser.parse_args()
    if arguments.inside:
        inside = ROWS[arguments.inside].inside
        assert inside is not None
        with Flux() as flux:
            print(inside(flux, int(arguments.names[0])))
        return 0
    sides = []
    for name, python in (("here", sys.executable), ("beside", arguments.beside)):
        if python:
            flux_start = os.path.join(os.path.dirname(os.path.abspath(python)), "flux-start")
            sides.append(Side(name, (flux_start, "--broker=embedded"), python))
    if arguments.system:
        sides.append(Side("real", (arguments.system, "start"), sys.executable))
    print(" | ".join(("what", "goal", *(side.name for side in sides))))
    for name in arguments.names or ROWS:
        key, _, number = name.partition("=")
        row = ROWS[key]
        count = int(number) if number else row.full if arguments.full else row.quick
        with ThreadPoolExecutor(len(sides) if key == "trace" else 1) as pool:
            begun = [pool.submit(side.measure, key, row, count, arguments.limit) for side in sides]
        figures = [each.result() for each in begun]
        print(" | ".join((row.what.format(f"{count:,}" if row.inside else count), row.goal, *figures)), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
