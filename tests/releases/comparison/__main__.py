"""Compare two releases of pytest-flux, and exit with 1 if the later one would break a user's suite.

Correct tests that pass with OLD must pass with NEW, without Flux and with each ``--flux``. Generated projects must
have the same test ids, settings, outcomes and exit codes. A release is a Git revision, a wheel, or a Python that has
it installed with the extras ``bindings`` and ``clock``. Both need the same version of pytest.
"""

from __future__ import annotations

import argparse
import difflib
import hashlib
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.releases.comparison import suite
from tests.releases.comparison.installing import last_release, python_with
from tests.releases.comparison.projects import Generator

OBSERVE = Path(__file__).with_name("observe.py")
LIVE_EVERY = 5


def observe(python: str, projects: list[dict]) -> list[list[str]]:
    lines = "".join(f"{json.dumps(project)}\n" for project in projects)
    done = subprocess.run([python, OBSERVE], input=lines, stdout=subprocess.PIPE, text=True, check=True)
    return [json.loads(line) for line in done.stdout.splitlines()]


def observe_cached(python: str, projects: list[dict], cache: Path) -> list[list[str]]:
    known = json.loads(cache.read_text()) if cache.exists() else {}
    keys = [hashlib.sha256(repr((python, OBSERVE.read_text(), each)).encode()).hexdigest() for each in projects]
    if missing := {key: project for key, project in zip(keys, projects, strict=True) if key not in known}:
        known.update(zip(missing, observe(python, list(missing.values())), strict=True))
        cache.write_text(json.dumps(known))
    return [known[key] for key in keys]


def show(project: dict) -> None:
    for name, text in project["files"].items():
        print(f"# {name}\n{text}")
    print(f"cd {project['cwd']}; pytest", *project["arguments"])


def compare_projects(old_python: str, new_python: str, options: argparse.Namespace) -> bool:
    numbers = range(options.count) if options.only is None else [options.only]
    projects = [Generator(f"{options.seed}/{each}", is_live=each % LIVE_EVERY == 0).project() for each in numbers]
    if options.only is not None:
        show(projects[0])
    if options.cache:
        old = observe_cached(old_python, projects, options.cache)
    else:
        old = observe(old_python, projects)
    new = observe(new_python, projects)

    different = 0
    for number, before, after in zip(numbers, old, new, strict=True):
        if before != after:
            different += 1
            print(*difflib.unified_diff(before, after, f"project {number}", "now", n=1, lineterm=""), sep="\n")
    endings = Counter(lines[-1] for lines in new)
    print(", ".join(f"{count} with {ending}" for ending, count in sorted(endings.items())))
    print(f"{different} of {len(projects)} projects differ ({sum(map(len, new))} observations)")
    # Two sides that both crash are equal, but show nothing.
    return different == 0 and all(ending.startswith("exit code") for ending in endings)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", nargs="?", metavar="OLD", help="the earlier release (default: the last final one)")
    parser.add_argument("new", nargs="?", metavar="NEW", default=sys.executable, help="default: this Python")
    parser.add_argument("--flux", action="append", default=[], metavar="PATH", help="a real `flux`; may be repeated")
    parser.add_argument("--count", type=int, default=300, help="the number of projects (default: 300)")
    parser.add_argument("--seed", default="1", help="selects other projects")
    parser.add_argument("--only", type=int, metavar="N", help="print and compare only project N")
    parser.add_argument("--cache", type=Path, metavar="FILE", help="keep the projects' results with OLD here")
    options = parser.parse_args()
    for flux in options.flux:
        if not (os.path.isfile(flux) and os.path.basename(flux) == "flux"):
            parser.error(f"--flux={flux}: expected the path of a `flux` command")

    with tempfile.TemporaryDirectory(prefix="comparison-") as directory:
        old = python_with(options.old or last_release(), Path(directory, "old"))
        new = python_with(options.new, Path(directory, "new"))
        machines = [None, *map(os.path.abspath, options.flux)] if options.only is None else []
        results = [suite.compare(old, new, flux) for flux in machines]
        results.append(compare_projects(old, new, options))
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
