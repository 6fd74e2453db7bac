"""The cost of commands in a job on a virtual clock: ``python -m benchmarks.clock_commands [PYTHON]...``.

Times whole tests, from the start of an instance to its stop, with the pytest-flux of each interpreter. The
interpreters take turns, so that a machine that slows down slows them all. The CPU time is that of the job's script,
and depends less on the load. Ratios compare with the first interpreter.

The files predate the test, so ``find`` has to protect them. With ``-L``, it should take at most twice as long.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest_flux

FILES, CALLS = 3000, 300


def repeated(command: str) -> tuple[str, int]:
    """A script that calls a command many times, and the number of lines that it prints."""
    return f"for i in $(seq {CALLS}); do {command}; done", CALLS


CASES = {
    f"stat of {FILES} files": ("stat -c '%Y %n' state.*", FILES),
    f"find over {FILES} files": ("find . -name 'state.*' ! -mtime +7", FILES),
    f"find -L over {FILES} files": ("find -L . -name 'state.*' ! -mtime +7", FILES),
    f"{CALLS} x date -d DATE": repeated('date -d "2024-03-01 + $i days" +%F'),
    f"{CALLS} x date -d 'N hours ago'": repeated('date -d "$i hours ago" +%s'),
    f"{CALLS} x date +%s.%N": repeated("date +%s.%N"),
}


def run_test(script: str, lines: int, directory: str) -> tuple[float, float]:
    """Return the seconds that a test takes, and the CPU seconds of its script."""
    started = time.perf_counter()
    with pytest_flux.start(broker="embedded", clock="manual", timeout=600) as flux:
        flux.clock.advance("10d")
        job = flux.submit(["bash", "-c", f"TIMEFORMAT='%U %S'; LC_ALL=C; time {{ {script}; }} > list"], cwd=directory)
        flux.wait_all()
        cpu = sum(map(float, job.output(text=True).stderr.split()))
    seconds = time.perf_counter() - started
    assert len(Path(directory, "list").read_text().splitlines()) == lines
    return seconds, cpu


def run_with(python: str, case: str, directory: str) -> list[float]:
    """Call :func:`run_test` in a new process."""
    command = [python, "-I", __file__, "--run", case, directory]
    result: list[float] = json.loads(subprocess.check_output(command))
    return result


def main() -> None:
    """Print a row for each case and interpreter."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pythons", nargs="*", metavar="PYTHON", default=[sys.executable])
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the cases whose names contain TEXT")
    parser.add_argument("--run", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.run:
        case, directory = arguments.run
        print(json.dumps(run_test(*CASES[case], directory)))
        return
    with tempfile.TemporaryDirectory() as directory:
        for number in range(FILES):
            Path(directory, f"state.{number}").touch()
        print(f"{'':<30}{'test':>9}{'ratio':>7}{'script CPU':>12}{'ratio':>7}")
        for case in (name for name in CASES if arguments.only in name):
            rounds = [
                [run_with(each, case, directory) for each in arguments.pythons] for _ in range(arguments.repeats)
            ]
            medians = [list(map(statistics.median, zip(*runs, strict=True))) for runs in zip(*rounds, strict=True)]
            first_seconds, first_cpu = medians[0]
            for python, (seconds, cpu) in zip(arguments.pythons, medians, strict=True):
                figures = f"{seconds:>7.2f} s{seconds / first_seconds:>7.2f}{cpu:>10.2f} s{cpu / first_cpu:>7.2f}"
                print(f"{case:<30}{figures}  {python}", flush=True)


if __name__ == "__main__":
    main()
