"""Compare embedded brokers with the real Flux that PYTEST_FLUX_SYSTEM names, on generated inputs."""

import argparse
import contextlib
import functools
import os
import shelve
import sys

from pytest_flux.protocol.idset import decode_idset
from tests.parity.generated import harness, kinds


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.parity.generated", description=__doc__)
    parser.add_argument("kind", choices=kinds.KINDS)
    parser.add_argument("--seed", default="0", help="any text (default: 0, as in the tests)")
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument("--count", type=int, help="the number of inputs (default: as in the tests)")
    selection.add_argument(
        "--only", type=decode_idset, metavar="IDSET", help="run only the inputs with these numbers"
    )
    parser.add_argument(
        "--cache", metavar="FILE", help="keep the results of the real Flux in this file, and reuse them"
    )
    options = parser.parse_args()
    flux = os.environ.get("PYTEST_FLUX_SYSTEM")
    if not flux:
        parser.error("set PYTEST_FLUX_SYSTEM to the path of a real `flux` command")
    generator = kinds.load(options.kind)
    numbers = options.only or range(options.count or generator.count)
    with shelve.open(options.cache) if options.cache else contextlib.nullcontext({}) as cache:
        comparisons = harness.compare(generator, options.seed, numbers, os.path.abspath(flux), cache)
        differing = harness.report(comparisons, functools.partial(print, flush=True))
    if differing:
        print(f"To run them again: {options.kind} --seed {options.seed} --only {','.join(map(str, differing))}")
    return int(bool(differing))


if __name__ == "__main__":
    sys.exit(main())
