"""Run the corpus, and print the outcome of each bug. Exit with 1 if one is not the expected outcome."""

import argparse
import sys
import tempfile
import time
from pathlib import Path

from tests.conftest import find_system_flux
from tests.corpus import running
from tests.corpus.bugs import BUGS
from tests.corpus.setups import SETUPS


def measure(name, bugs, is_verbose):
    with tempfile.TemporaryDirectory(prefix="corpus-") as directory:
        start = time.monotonic()
        session = running.run(name, bugs, Path(directory), find_system_flux().path)
        seconds = time.monotonic() - start
    if is_verbose:
        print(session.output)
    for bug in bugs:
        print(
            f"{name}: {bug.name}: {running.outcome_of(session, bug)}",
            *running.notices_of(session, running.id_of(bug)),
        )
    print(f"{name}: {len(session.verdicts)} tests in {seconds:.0f} s", flush=True)
    return [f"{name}: {problem}" for problem in running.find_problems(name, bugs, session)]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("setups", nargs="+", choices=SETUPS, metavar="SETUP", help=", ".join(SETUPS))
    parser.add_argument("--bug", action="append", choices=BUGS, metavar="NAME", help="only this bug; may be repeated")
    parser.add_argument("-v", "--verbose", action="store_true", help="also print the output of pytest")
    options = parser.parse_args()
    if any(SETUPS[name].has_flux for name in options.setups) and find_system_flux().path is None:
        parser.error(find_system_flux().reason)
    bugs = running.runnable(BUGS[name] for name in options.bug or BUGS)
    problems = [problem for name in options.setups for problem in measure(name, bugs, options.verbose)]
    print(*problems, f"{len(problems)} unexpected", sep="\n")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
