"""Run generated inputs on real and on embedded brokers, and compare the verdicts.

An input is a list of steps, each a bash script. Its steps share an empty directory, but no shell variables. An input
depends only on the seed and its number, so any input can be run again without the others.
"""

from __future__ import annotations

import difflib
import json
import os
import pprint
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any, NamedTuple
from unittest import mock

import pytest_flux
from pytest_flux import FluxInstance
from tests.parity.differences import DIFFERENCES

STEP_TIMEOUT = 120
TIMED_OUT = 124
"""The exit code of a step that exceeds ``STEP_TIMEOUT``."""


class Result(NamedTuple):
    """The result of a step. In its output, ``DIR`` replaces the input's directory."""

    code: int
    stdout: str
    stderr: str
    state: Any = None
    """The value of ``Generator.settle`` after the step."""


class Generator(NamedTuple):
    """One kind of input."""

    generate: Callable[[Random], list[str]]
    """Return the steps of an input."""
    verdict: Callable[[list[str], list[Result]], Any]
    """Reduce steps and their results to the value that must be equal on both engines."""
    count: int
    """The number of inputs in the test with the fixed seed, which should take less than a minute."""
    settings: Mapping[str, Any] = {}
    """Keywords of ``pytest_flux.start()``."""
    prepare: str = ""
    """A script that runs once in each new instance, and must succeed."""
    settle: Callable[[FluxInstance], Any] | None = None
    """Called after each step, to wait until the instance is at rest. May return its state, as a JSON value."""
    reset: Callable[[FluxInstance], None] | None = None
    """Called after each input, to undo its effect on the instance."""
    known_difference: Callable[[list[str], list[Result], list[Result]], str | None] | None = None
    """Given the steps and the real and embedded results, name the entry of ``DIFFERENCES`` that explains them."""


class Comparison(NamedTuple):
    """An input with its results on both engines."""

    generator: Generator
    number: int
    steps: list[str]
    real: list[Result]
    embedded: list[Result]

    def verdicts(self) -> list[Any]:
        return [self.generator.verdict(self.steps, results) for results in (self.real, self.embedded)]

    def differs(self) -> bool:
        real, embedded = self.verdicts()
        return real != embedded

    def known_difference(self) -> str | None:
        explain = self.generator.known_difference
        name = explain and explain(self.steps, self.real, self.embedded)
        assert name is None or name in DIFFERENCES, f"there is no such difference: {name}"
        return name

    def script(self) -> str:
        """Return a script that reproduces the input, with the difference in comments."""
        real, embedded = (pprint.pformat(verdict, width=110).splitlines() for verdict in self.verdicts())
        notes = list(difflib.unified_diff(real, embedded, "real", "embedded", n=1, lineterm=""))
        for engine, results in (("real", self.real), ("embedded", self.embedded)):
            notes += [f"{engine}: {line}" for result in results for line in result.stderr.splitlines()[-2:]]
        pause = "\nsleep 1\n" if self.generator.settle else "\n"
        settings = ", ".join(f"{name}={value!r}" for name, value in self.generator.settings.items())
        lines = [f"# Input {self.number}, in pytest_flux.start({settings})", self.generator.prepare.strip()]
        lines += [pause.join(self.steps), *(f"# {note}" for note in notes)]
        return "\n".join(filter(None, lines))


def compare(
    generator: Generator, seed: str, numbers: Iterable[int], flux: str, cache: MutableMapping[str, Any]
) -> Iterator[Comparison]:
    """Run some inputs on both engines. ``flux`` is the real command, and ``cache`` keeps its results."""
    inputs = {number: generator.generate(Random(f"{seed}:{number}")) for number in numbers}
    setup = [flux, repr(generator.settings), generator.prepare]
    keys = {number: json.dumps([*setup, steps]) for number, steps in inputs.items()}
    missing = {keys[number]: steps for number, steps in inputs.items() if keys[number] not in cache}
    with mock.patch.dict(os.environ, PATH=os.path.dirname(flux) + os.pathsep + os.environ["PATH"]):
        for key, results in zip(missing, run_inputs(generator, "system", list(missing.values())), strict=True):
            cache[key] = results
    embedded = run_inputs(generator, "embedded", list(inputs.values()))
    for (number, steps), results in zip(inputs.items(), embedded, strict=True):
        yield Comparison(generator, number, steps, cache[keys[number]], results)


def report(comparisons: Iterable[Comparison], write: Callable[[str], object]) -> list[int]:
    """Write each unknown difference and a summary. Return the numbers of the inputs with such a difference."""
    inputs = steps = accepted = 0
    unknown = []
    known: dict[str, int] = {}
    for comparison in comparisons:
        inputs += 1
        steps += len(comparison.real)
        accepted += sum(result.code == 0 for result in comparison.real)
        if not comparison.differs():
            continue
        if name := comparison.known_difference():
            known[name] = known.get(name, 0) + 1
        else:
            unknown.append(comparison.number)
            write(comparison.script() + "\n")
    write(f"{inputs} inputs with {steps} steps, of which Flux accepts {accepted / steps:.0%}")
    for name, count in known.items():
        write(f"{count} with the known difference {name!r}")
    write(f"{len(unknown)} with an unknown difference")
    return unknown


def run_inputs(generator: Generator, broker: str, inputs: Sequence[list[str]]) -> Iterator[list[Result]]:
    """Yield the results of each input on one engine."""
    if not inputs:
        return
    with _prepared_instance(generator, broker) as instance:
        for steps in inputs:
            yield _run_steps(generator, instance, steps)
            if generator.reset:
                generator.reset(instance)


@contextmanager
def _prepared_instance(generator: Generator, broker: str) -> Iterator[FluxInstance]:
    # The jobs of ``prepare`` may still need their directory while the inputs run.
    with (
        tempfile.TemporaryDirectory() as directory,
        pytest_flux.start(broker=broker, **generator.settings) as instance,
    ):
        if generator.prepare:
            result = _run_step(instance, f"set -e\n{generator.prepare}", directory)
            assert result.code == 0, f"cannot prepare the {broker} instance: {result}"
        yield instance


def _run_steps(generator: Generator, instance: FluxInstance, steps: list[str]) -> list[Result]:
    results = []
    with tempfile.TemporaryDirectory() as directory:
        for step in steps:
            result = _run_step(instance, step, os.path.realpath(directory))
            if generator.settle:
                result = result._replace(state=generator.settle(instance))
            results.append(result)
    return results


def _run_step(instance: FluxInstance, step: str, directory: str) -> Result:
    environ = {**instance.env, "LC_ALL": "C.UTF-8", "TZ": "UTC"}
    try:
        done = instance.run(
            ["bash", "-c", step], cwd=directory, env=environ, stdin=subprocess.DEVNULL, timeout=STEP_TIMEOUT
        )
    except subprocess.TimeoutExpired:
        return Result(TIMED_OUT, "", f"timed out after {STEP_TIMEOUT} s")
    return Result(done.returncode, done.stdout.replace(directory, "DIR"), done.stderr.replace(directory, "DIR"))
