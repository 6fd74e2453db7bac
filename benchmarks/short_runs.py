"""The time of a short instance and of the commands that tools run most, beside flux-core.

Run as ``python -m benchmarks.short_runs --flux FLUX [PYTHON ...]`` on an idle machine. FLUX is the command of a bare
flux-core. Each PYTHON has pytest-flux installed, and gets a column; the default is this interpreter. All candidates
run in turn, so a machine that slows down slows all of them.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

from benchmarks import pairs, speed_page

STARTS = ("-s1 true", "-s1 flux alloc -n1 true")
# `flux run` is last, so that the other commands always see one job.
COMMANDS = ("jobs", "job status ID", "run true")

_HOLD = "import json, os, sys; print(json.dumps(dict(os.environ)), flush=True); sys.stdin.read()"
# pip compiles on install. In a clone with PYTHONDONTWRITEBYTECODE, each command would compile its modules.
_PREPARE = (
    "import compileall, platform, pytest_flux; compileall.compile_dir(pytest_flux.__path__[0], quiet=1); "
    "print(platform.python_version())"
)

type Candidate = tuple[list[str], Mapping[str, str] | None]


@contextmanager
def running(start: Sequence[str]) -> Iterator[dict[str, str]]:
    """Start an instance, and yield the environment of its initial program."""
    command = [*start, "-s1", sys.executable, "-c", _HOLD]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as instance:
        yield json.loads(instance.stdout.readline())


def command_lines(environ: Mapping[str, str]) -> list[Candidate]:
    """Run a job in an instance, and return each of COMMANDS for it."""
    flux = shutil.which("flux", path=environ["PATH"])
    job = subprocess.check_output([flux, "submit", "--wait", "true"], env=environ, text=True).strip()
    return [([flux, *command.replace("ID", job).split()], environ) for command in COMMANDS]


def compare(what: str, candidates: Sequence[Candidate], rounds: int) -> tuple[str, list[float]]:
    """The title of a row, and the median time of each candidate."""
    # The first round warms up the caches.
    times = [[pairs.run(*each) for each in candidates] for _ in range(rounds + 1)][1:]
    return f"``{what}``", [statistics.median(each) for each in zip(*times, strict=True)]


def format_row(title: str, times: Sequence[float]) -> list[str]:
    """The cells of a row. The first time is that of flux-core."""
    theirs, *ours = times
    cells = [
        f"{speed_page.format_seconds(each)} ({speed_page.format_number(theirs / each)} times as fast)"
        for each in ours
    ]
    return [title, speed_page.format_seconds(theirs), *cells]


def measure(starts: Sequence[Sequence[str]], rounds: int) -> Iterator[tuple[str, list[float]]]:
    """The rows of the table. Commands get more rounds, because they are shorter."""
    for arguments in STARTS:
        yield compare(f"flux-start {arguments}", [([*start, *arguments.split()], None) for start in starts], rounds)
    with ExitStack() as stack:
        lines = [command_lines(stack.enter_context(running(start))) for start in starts]
        for command, *candidates in zip(COMMANDS, *lines, strict=True):
            yield compare(f"flux {command}", candidates, 3 * rounds)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pythons", nargs="*", metavar="PYTHON", default=[sys.executable])
    parser.add_argument("--flux", required=True, help="the flux command of a bare flux-core")
    parser.add_argument("--rounds", type=int, default=11)
    options = parser.parse_args()
    titles, starts = ["Command", "flux-core"], [[options.flux, "start"]]
    for python in options.pythons:
        titles.append(f"Python {subprocess.check_output([python, '-P', '-c', _PREPARE], text=True).strip()}")
        starts.append([os.path.join(os.path.dirname(python), "flux-start"), "--broker=embedded"])
    machine = f"Measured in one run on {speed_page.describe_cpu()}, with {speed_page.describe_flux(options.flux)}."
    rows = [format_row(title, times) for title, times in measure(starts, options.rounds)]
    print(f"{machine}\n\n{speed_page.render([titles, *rows])}", end="")


if __name__ == "__main__":
    main()
