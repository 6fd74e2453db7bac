"""What the size of a job script costs in time and memory: ``python -m benchmarks.job_script [--beside PYTHON]``.

Runs a batch script of one step, from submission to ``check()``. The step is a stand-in with four tasks on each node,
or ``hostname``. Each run has a new instance, whose start is not timed. The variants take turns, so that a machine
that slows down slows them all. Memory is the peak PSS of all processes, sampled in a separate run. Linux only.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil

import pytest_flux

SITE = Path(__file__).resolve().parent.parent / "examples" / "script" / "site.toml"
SCRATCH = "/p/scratch"
CASES = [*(("stand-in", nodes) for nodes in (2, 16, 64, 128, 1024)), ("hostname", 256), ("hostname", 1024)]
ENOUGH = 4.0
"""A variant is not repeated once its runs of a case have taken this many seconds."""


def memory() -> float:
    """The PSS of all descendants, in MiB."""
    total = 0
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            total += process.memory_full_info().pss
    return total / 2**20


def peak_memory(done: threading.Event) -> float:
    """Sample the memory until ``done`` is set."""
    peak = memory()
    while not done.wait(0.05):
        peak = max(peak, memory())
    return peak


def run(step: str, nodes: int, sandbox: bool, wants_memory: bool) -> float:
    """Run the script once, and return its seconds or its MiB."""
    command = f"-n{4 * nodes} -g1 ./solver" if step == "stand-in" else "hostname"
    script = f"#!/bin/bash\nmodule load rocm\nflux run -N{nodes} {command}\n"
    settings: dict[str, Any] = {"sandbox": SCRATCH} if sandbox else {}
    done, samples = threading.Event(), []
    with (
        tempfile.TemporaryDirectory() as directory,
        pytest_flux.start(cluster=SITE, role="guest", clock="manual", timeout=300, **settings) as site,
        ThreadPoolExecutor() as sampler,
    ):
        site.program("module")
        solver = site.program("./solver", takes="2h")
        peak = sampler.submit(peak_memory, done) if wants_memory else None
        try:
            started = time.perf_counter()
            site.run(f"flux batch -N{nodes} -t3h", input=script, cwd=SCRATCH if sandbox else directory, check=True)
            if wants_memory and step == "stand-in":
                # Two virtual hours are too short for a sample.
                site.clock.advance("1h")
                samples.append(memory())
            [job] = site.wait_all()
            job.check()
            seconds = time.perf_counter() - started
        finally:
            done.set()
        if step == "stand-in":
            assert (len(solver.calls), job.jobs[0].gpus) == (1, 4 * nodes)
        else:
            assert len(set(job.output(files=True).stdout.split())) == nodes
    return seconds if peak is None else max([peak.result(), *samples])


class Variant:
    """A process that calls :func:`run` with the pytest-flux of the interpreter ``python``."""

    def __init__(self, stack: ExitStack, python: str, *, sandbox: bool = False) -> None:
        environ = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        command, pipe = [python, "-I", __file__, "--serve"], subprocess.PIPE
        self._process = stack.enter_context(
            subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environ)
        )
        self._sandbox = sandbox
        # The first run imports and compiles modules.
        self.run(*CASES[0])

    def run(self, step: str, nodes: int, *, wants_memory: bool = False) -> float:
        """See :func:`run`."""
        assert self._process.stdout is not None
        print(json.dumps([step, nodes, self._sandbox, wants_memory]), file=self._process.stdin, flush=True)
        return float(self._process.stdout.readline())


def measure(variants: list[Variant], step: str, nodes: int, repeats: int) -> list[tuple[float, float]]:
    """The median seconds and the MiB of each variant."""
    times: dict[Variant, list[float]] = {variant: [] for variant in variants}
    for variant in variants * repeats:
        if sum(times[variant]) < ENOUGH:
            times[variant].append(variant.run(step, nodes))
    return [(statistics.median(times[each]), each.run(step, nodes, wants_memory=True)) for each in variants]


def main() -> None:
    """Print a row for each case, with a column for each variant."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--beside", metavar="PYTHON", help="an interpreter with another version of pytest-flux")
    parser.add_argument("--nodes", type=int, nargs="+", choices=sorted({nodes for _, nodes in CASES}))
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.serve:
        for line in sys.stdin:
            print(run(*json.loads(line)), flush=True)
        return
    with ExitStack() as stack:
        variants = {"this version": Variant(stack, sys.executable)}
        if shutil.which("bwrap"):
            variants["with sandbox"] = Variant(stack, sys.executable, sandbox=True)
        if arguments.beside:
            variants["other version"] = Variant(stack, arguments.beside)
        print(f"{'step':<9}{'nodes':>6}", *(f"{name:>20}" for name in variants))
        for step, nodes in CASES:
            if nodes in (arguments.nodes or [nodes]):
                results = measure(list(variants.values()), step, nodes, arguments.repeats)
                cells = (f"{seconds:>8.2f} s{size:>6.0f} MiB" for seconds, size in results)
                print(f"{step:<9}{nodes:>6}", *cells, flush=True)


if __name__ == "__main__":
    main()
