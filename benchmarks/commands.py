"""The run time of the `flux` commands that tools poll with, beside ``python -c pass`` and flux-core's commands.

Run as ``python -m benchmarks.commands [--system PATH-OF-FLUX] [--rounds N] [--cpu]``. Each `flux` talks to an
instance of its own engine. All candidates run in turn, so a machine that slows down slows all of them. ``--cpu``
reports the least CPU time of the command's process instead of the median elapsed time; use it on a busy machine.
"""

from __future__ import annotations

import argparse
import compileall
import contextlib
import resource
import shutil
import statistics
import sys

import pytest_flux
from benchmarks.pairs import run

# Those that submit are last, so that the other commands always see one job.
COMMANDS = (
    "getattr size",
    "job status {job}",
    "job info {job} R",
    "kvs put key=1",
    "jobs -a",
    "resource list",
    "run true",
    "submit true",
)


def cpu_time(command, environ):
    """The CPU time of a command, in seconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run(command, environ)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def command_lines(instance):
    """Run a job in the instance. Return the argv and the environment of each command."""
    job, environ = instance.submit(["true"]), instance.env
    job.wait()
    flux = shutil.which("flux", path=environ["PATH"])
    return [([flux, *command.format(job=job.id).split()], environ) for command in COMMANDS]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--system", metavar="PATH-OF-FLUX")
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--cpu", action="store_true")
    options = parser.parse_args()
    # pip does this on install. In a clone with PYTHONDONTWRITEBYTECODE, each command would compile its modules.
    compileall.compile_dir(pytest_flux.__path__[0], quiet=1)
    measure, summarize = (cpu_time, min) if options.cpu else (run, statistics.median)
    brokers = ["embedded", *([options.system] if options.system else [])]
    with contextlib.ExitStack() as stack:
        engines = [command_lines(stack.enter_context(pytest_flux.start(broker=broker))) for broker in brokers]
        print(
            f"{'':18}{'python':>10}{'ours':>10}{'ratio':>7}" + f"{'flux-core':>12}{'ratio':>7}" * (len(engines) - 1)
        )
        for name, *lines in zip(COMMANDS, *engines, strict=True):
            candidates = [([sys.executable, "-c", "pass"], lines[0][1]), *lines]
            rounds = [[measure(*each) for each in candidates] for _ in range(options.rounds + 1)]
            # The first round warms up the caches.
            python, ours, *theirs = (1000 * summarize(times) for times in zip(*rounds[1:], strict=True))
            beside = "".join(f"{time:9.1f} ms{ours / time:7.2f}" for time in theirs)
            print(f"{name.replace('{job}', 'ID'):18}{python:7.1f} ms{ours:7.1f} ms{ours / python:7.2f}{beside}")


if __name__ == "__main__":
    main()
