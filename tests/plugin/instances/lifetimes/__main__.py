"""Run generated projects, and exit with 1 if one has a wrong outcome or leaves something behind."""

from __future__ import annotations

import argparse
import os
import sys

from tests import leaks
from tests.conftest import LEFT_OUT
from tests.plugin.instances.lifetimes.judge import judge
from tests.plugin.instances.lifetimes.layers import LayerGenerator, judge_layers
from tests.plugin.instances.lifetimes.projects import Generator
from tests.warm import Template

KINDS = {"stops": (Generator, judge), "layers": (LayerGenerator, judge_layers)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--broker", default="embedded", help="embedded (default), or system for the Flux on PATH")
    parser.add_argument("--count", type=int, default=200, help="the number of projects (default: 200)")
    parser.add_argument("--seed", default="1", help="selects other projects")
    parser.add_argument("--only", type=int, metavar="N", help="run only project N, and print its files and output")
    parser.add_argument("--kind", choices=KINDS, help="run only this kind of project (default: they alternate)")
    options = parser.parse_args()

    left_out = " ".join(f"-p no:{name}" for name in LEFT_OUT)
    os.environ.update({"PYTEST_ADDOPTS": left_out, leaks.TOKEN: "1"})
    template = Template(left_out)
    numbers = range(options.count) if options.only is None else [options.only]
    failures = 0
    try:
        for number in numbers:
            generator, judge_project = KINDS[options.kind or list(KINDS)[number % len(KINDS)]]
            project = generator(f"{options.seed}/{number}").project()
            wrong, output = judge_project(project, template, options.broker)
            if options.only is not None:
                files = [f"# {name}\n{text}" for name, text in project.files.items() if name != "bodies.py"]
                print(*files, output, sep="\n")
            if wrong:
                failures += 1
                print(f"project {number}:", *wrong, sep="\n  ", flush=True)
    finally:
        template.close()
    print(f"{failures} of {len(numbers)} projects are wrong")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
