"""Generate a project whose fixtures prepare state in one instance, and compare it with itself at function scope.

Each test must have the same verdicts in both runs, unless the notice for that very difference was given.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.plugin.instances.lifetimes.judge import run_project
from tests.plugin.instances.lifetimes.projects import IMPORTS, SCOPES, Project
from tests.warm import Template

# The names of functions in layer_bodies.py.
LAYERS = (*["key", "deep_key"] * 3, "namespace", "held_job", "failed_job", "failed_job")
ACTIONS = ("look", "leak", "reload", "purge", "release", "check_jobs", "check_jobs")
MARKERS = ("size=2", "fresh=True")

CONFTEST = """\
import json


def pytest_addoption(parser):
    parser.addoption("--narrow", action="store_true", help="give all fixtures the scope function")


def wide(scope):
    return lambda fixture_name, config: "function" if config.getoption("narrow") else scope


def pytest_runtest_logreport(report):
    message = getattr(getattr(report.longrepr, "reprcrash", None), "message", report.outcome)
    with open("reports", "a") as file:
        verdict = message.partition(":")[0].removeprefix("bodies.")
        print(json.dumps([report.nodeid, report.when, verdict, getattr(report, "flux_findings", [])]), file=file)
"""
INSTANCE = """\
@pytest.fixture(scope=wide({scope!r}), autouse=True)
def flux({source}):
    instance = {source}{call}
    with instance.environ():
        yield instance
"""


class Result(NamedTuple):
    """The phases of a test that have not passed, each with the name of its exception, and the test's findings."""

    failures: list[tuple[str, str]]
    findings: list[dict]


class LayerGenerator:
    def __init__(self, seed: str) -> None:
        self.random = random.Random(seed)
        self.scope = self.random.choice(["module", "session", "session"])
        self.layers: dict[str, str] = {}
        # For each layer: itself, and the layers that it depends on.
        self.closures: dict[str, list[str]] = {}

    def project(self) -> Project:
        source, call = self.random.choice([("flux_instance", "")] * 2 + [("flux_instance_factory", "()")])
        fixtures = [INSTANCE.format(scope=self.scope, source=source, call=call)]
        scopes = [self.scope, "module", self.random.choice(["function", self.scope]), "class", "class"]
        fixtures += [self.layer(f"layer{number}", scope) for number, scope in enumerate(scopes)]
        # The first test has only the layers of its class. These then end before wider ones that were set up later.
        every = list(self.layers)
        others, of_class = every[:3], every[3:]
        files = {
            "pytest.ini": "[pytest]\nflux_timeout = 120\n",
            "bodies.py": Path(__file__).with_name("layer_bodies.py").read_text(),
            "conftest.py": "\n\n".join([IMPORTS, CONFTEST, *fixtures]),
            "test_a.py": "\n".join(
                [IMPORTS, *self.group("TestA", of_class, every, every), *self.group("TestB", others)]
            ),
            "test_b.py": "\n".join([IMPORTS, *self.group("TestC", every, every)]),
        }
        return Project(files, [f"--flux-scope={self.scope}"], [], set())

    def layer(self, name: str, scope: str) -> str:
        wider = [other for other, its in self.layers.items() if SCOPES.index(its) >= SCOPES.index(scope)]
        parents = [self.random.choice(wider)] if wider and self.random.random() < 0.2 else []
        is_direct = self.random.random() < 0.7
        self.layers[name] = scope
        self.closures[name] = [name, *(each for parent in parents for each in self.closures[parent])]
        return (
            f"@pytest.fixture(scope=wide({scope!r}))\ndef {name}({', '.join(['flux'] * is_direct + parents)}):\n"
            f"    yield from bodies.{self.random.choice(LAYERS)}({'flux' if is_direct else None}, {name!r})\n"
        )

    def group(self, name: str, *candidates: list[str]) -> Iterator[str]:
        """A class with one test for each list of layers to choose from."""
        yield f"class {name}:"
        for number, names in enumerate(candidates):
            chosen = self.random.sample(names, min(len(names), 3))
            layers = ", ".join(dict.fromkeys(each for layer in chosen for each in self.closures[layer]))
            marker = self.random.choice(MARKERS) if self.random.random() < 0.1 else ""
            yield f"    @pytest.mark.flux({marker})"
            yield f"    def test_{number}(self, flux, {layers}):"
            yield f"        bodies.check(flux, {2 if marker == 'size=2' else 1}, {layers})"
            yield f"        bodies.{self.random.choice(ACTIONS)}(flux)\n"


def judge_layers(project: Project, template: Template, broker: str) -> tuple[list[str], str]:
    """Return what is wrong with the two runs of the project, and their output."""
    narrow = run_project(project, template, broker, "--narrow", "--flux-scope=function")
    wide = run_project(project, template, broker)
    wrong = _differences(_results(narrow.reports), _results(wide.reports))
    return [*narrow.problems, *wide.problems, *wrong], narrow.output + wide.output


def _results(reports: list[str]) -> dict[str, Result]:
    results: dict[str, Result] = {}
    for test, when, verdict, findings in map(json.loads, reports):
        result = results.setdefault(test, Result([], []))
        result.failures.extend([(when, verdict)] * (verdict != "passed"))
        result.findings.extend(findings)
    return results


def _differences(narrow: dict[str, Result], wide: dict[str, Result]) -> Iterator[str]:
    if not narrow or narrow.keys() != wide.keys():
        yield f"the tests {list(wide)} have run, and at function scope {list(narrow)}"
        return
    # One of the notices is given only once for each fixture.
    codes_so_far = set()
    for test, (failures, findings) in wide.items():
        codes_so_far.update(each["code"] for each in findings)
        expected = narrow[test].failures
        if expected not in ([], [("call", "JobFailed")]):
            yield f"{test}: {expected} at function scope"
        allowed = [expected]
        if "fixture-jobs-omitted" in codes_so_far:
            allowed.append([])
        if "marker-ignored" in codes_so_far:
            allowed += [[("call", "WrongSize")], [("call", "flux")]]
        if any(each["code"] == "fixture-state-lost" and "test ran without" in each["fact"] for each in findings):
            # The test checks each of its layers, so it also shows whether the notice is true.
            allowed = [[("call", "Missing")]]
        if failures not in allowed:
            yield f"{test}: got the failures {failures}, expected one of {allowed}"
