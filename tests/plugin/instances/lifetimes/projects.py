"""Generate a project from a seed, together with the failures that it must have."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from pathlib import Path

SCOPES = ("function", "class", "module", "package", "session")

# The names of functions in bodies.py.
OWNERS = (
    *(
        "plain",
        "with_block",
        "stop_at_teardown",
        "kill_at_teardown",
        "inside_environ",
        "same_rundir",
        "same_statedir",
    ),
    *("after_shutdown", "restarted", "after_crash", "recovered", "failing_teardown", "failing_setup"),
    *("dump_and_stop", "dump_and_kill", "tidy"),
)
DEPENDENTS = ("tidy", "with_block", "kill_at_teardown", "dump_and_stop", "dump_and_kill", "restarted_empty")
LEAKS = ("leak", "crash")
STOPS = ("stop", "kill", "stop_by_block", "stop_in_environ")
HARMLESS = ("look", "run_job", "start_another")

MARKERS = ("fresh=True", "size=2", "timeout=100")
OPTIONS = (
    "--flux-strict",
    "--flux-strict",
    "--flux-keep=failed",
    "--flux-dump=failed",
    "--flux-dump=all",
    "--flux-report=report.html",
    "--flux-environ=no",
    "--flux-environ=session",
    "--flux-prestart=1",
    "--flux-max-instances=1",
    "--flux-rundir={files}/run",
    "--junitxml=junit.xml",
    "-n1",
)

CONFTEST = """\
import atexit
import os


def pytest_runtest_logreport(report):
    if "PYTEST_XDIST_WORKER" not in os.environ:
        with open("reports", "a") as file:
            is_planned = "bodies.Planned" in report.longreprtext
            print(report.nodeid, report.when, "planned" if is_planned else report.outcome, file=file)


@atexit.register
def check_environ():
    # A worker inherits the variable from the controller.
    if "FLUX_URI" in os.environ and "PYTEST_XDIST_WORKER" not in os.environ:
        with open("reports", "a") as file:
            print("FLUX_URI is still set", file=file)
"""
IMPORTS = "from functools import partial\n\nimport bodies\nimport pytest\n\nimport pytest_flux\n"
WITHOUT_FLUX = """\
import pytest

@pytest.fixture(scope="module")
def number():
    return 1

def test_number(number):
    assert number == 1
"""


@dataclass(eq=False)
class Fixture:
    """Without a ``body``, the fixture is one of ours. With a ``parent``, it gets its instance from that fixture."""

    name: str
    scope: str
    body: str | None = None
    parent: Fixture | None = None
    settings: dict = field(default_factory=dict)

    @property
    def root(self) -> Fixture:
        return self.parent or self

    @property
    def is_sequence(self) -> bool:
        return self.settings.get("restore") is False

    def source(self) -> str:
        keywords = "".join(f", {name}={value!r}" for name, value in self.settings.items())
        if self.body is None:
            return f"{self.name} = pytest_flux.flux_instance(scope={self.scope!r}{keywords})\n"
        argument = self.parent.name if self.parent else "flux_instance_factory"
        start = f"lambda: {argument}" if self.parent else f"partial({argument}{keywords})"
        return (
            f"@pytest.fixture(scope={self.scope!r})\ndef {self.name}({argument}):\n"
            f"    yield from bodies.{self.body}({start}, {self.name!r})\n"
        )


@dataclass
class Project:
    """``expected`` has the lines that the conftest must write, in any order."""

    files: dict[str, str]
    arguments: list[str]
    expected: list[str]
    leakers: set[str]


class Generator:
    def __init__(self, seed: str) -> None:
        self.random = random.Random(seed)
        scope = self.random.choice(SCOPES)
        options = {
            option.partition("=")[0]: option for option in self.random.sample(OPTIONS, self.random.randrange(4))
        }
        self.options = [f"--flux-scope={scope}", *options.values()]
        self.fixtures = [Fixture("flux_instance", scope)]
        for number in range(self.random.randint(2, 4)):
            self.fixtures.append(self.fixture(f"fixture{number}"))
        # For each test: its outcomes by phase, and the collection node of each scope.
        self.outcomes: dict[str, dict[str, str]] = {}
        self.nodes: dict[str, dict[str, str]] = {}
        self.leakers: set[str] = set()
        # For each instance of a fixture: the number of steps so far, or None after a stop.
        self.steps: dict[tuple[Fixture, tuple], int | None] = {}
        self.failing_teardowns: set[tuple[str, str]] = set()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def fixture(self, name: str) -> Fixture:
        scope = self.random.choice(SCOPES)
        settings = {"size": 2} if self.chance(0.1) else {}
        kind = self.random.choice(["owner"] * 4 + ["dependent"] * 2 + ["custom", "sequence"])
        if kind == "owner":
            return Fixture(name, scope, self.random.choice(OWNERS), settings=settings)
        if kind == "custom":
            return Fixture(name, scope, settings=settings)
        if kind == "sequence":
            body = self.random.choice([None, None, "plain", "with_block", "same_statedir", "inside_environ"])
            return Fixture(name, scope, body, settings={**settings, "restore": False})
        parent = self.random.choice([each for each in self.fixtures if each.body is None and not each.is_sequence])
        scope = self.random.choice(SCOPES[: SCOPES.index(parent.scope) + 1])
        return Fixture(name, scope, self.random.choice(DEPENDENTS), parent)

    def project(self) -> Project:
        modules = {f"package/test_{name}.py": self.module(f"package/test_{name}.py") for name in "ab"}
        for scope, node in self.failing_teardowns:
            last = [test for test, nodes in self.nodes.items() if nodes[scope] == node][-1]
            self.outcomes["test_z.py::test_number" if scope == "session" else last]["teardown"] = "planned"
        files = {
            "pytest.ini": "[pytest]\nflux_timeout = 120\n",
            "bodies.py": Path(__file__).with_name("bodies.py").read_text(),
            "conftest.py": CONFTEST,
            "package/__init__.py": "",
            "package/conftest.py": "\n\n".join([IMPORTS, *(each.source() for each in self.fixtures[1:])]),
            **modules,
            "test_z.py": WITHOUT_FLUX,
        }
        expected = [f"{test} {when} {outcome}" for test, by in self.outcomes.items() for when, outcome in by.items()]
        return Project(files, [*self.options, *modules, "test_z.py"], expected, self.leakers)

    def module(self, path: str) -> str:
        self.outcomes["test_z.py::test_number"] = dict.fromkeys(("setup", "call", "teardown"), "passed")
        lines = [IMPORTS]
        for group in range(self.random.randint(1, 2)):
            is_class = self.chance(0.5)
            lines += [f"class Test{group}:"] * is_class
            for number in range(self.random.randint(1, 3)):
                name = f"test_{group}_{number}"
                parent = f"{path}::Test{group}" if is_class else path
                test = f"{parent}::{name}"
                self.nodes[test] = dict(zip(SCOPES, (test, parent if is_class else test, path, "", ""), strict=True))
                lines += ["    " * is_class + line for line in self.test(test, name, is_class=is_class)]
        return "\n".join(lines)

    def test(self, test: str, name: str, *, is_class: bool) -> list[str]:
        outcomes = self.outcomes[test] = dict.fromkeys(("setup", "call", "teardown"), "passed")
        first, second = self.random.sample(self.fixtures, 2)
        # Only the setup of the last fixture may fail, because pytest would not set up the others.
        is_pair = first.root is not second.root and "failing_setup" not in (first.body, second.body)
        used = [first, second] if is_pair and self.chance(0.3) else [first]
        marker = self.random.choice(MARKERS) if self.chance(0.25) else ""
        has_only_factories = all(fixture.root.body for fixture in used)
        body = [line for fixture in used for line in self.use(test, fixture, marker)]
        if first.body != "failing_setup" and self.chance(0.15):
            name_of_last = used.pop().name
            body.insert(0, f"{name_of_last} = request.getfixturevalue({name_of_last!r})")
        if first.body == "failing_setup":
            outcomes["setup"] = "planned"
            del outcomes["call"]
        elif self.chance(0.15):
            outcomes["call"] = "planned"
            body.append("raise bodies.Planned")
        arguments = ["self"] * is_class + [each.name for each in used] + ["flux_instance_factory", "request"]
        if marker and has_only_factories:
            marker += ", findings='ignore:marker-ignored'"
        decorators = [f"@pytest.mark.flux({marker})"] if marker else []
        return [*decorators, f"def {name}({', '.join(arguments)}):", *(f"    {line}" for line in body), ""]

    def use(self, test: str, fixture: Fixture, marker: str) -> list[str]:
        """The lines with which a test uses a fixture. Record what follows from them."""
        name, body, node = fixture.name, fixture.body or "", self.nodes[test][fixture.scope]
        # The markers of a test do not apply to the factory in a wider fixture.
        marker = "" if fixture.root.body else marker
        is_private = fixture.root.scope == "function" or marker == "fresh=True"
        if body == "failing_setup":
            return ["pass"]
        if body.startswith("dump_"):
            return [f"bodies.recover({name}, {name!r}, flux_instance_factory)"]
        if fixture.is_sequence:
            is_resized = marker == "size=2" and "size" not in fixture.settings
            return self.step(fixture, (is_private, is_resized, test if is_private else node))
        actions = [*HARMLESS, *LEAKS, *STOPS, "restart"]
        if body == "failing_teardown":
            # A stop would cause an additional teardown.
            actions = list(HARMLESS)
            self.failing_teardowns.add((fixture.scope, node))
        elif body == "recovered":
            actions.remove("run_job")
        if fixture.parent and fixture.scope == "function" and body != "tidy":
            # This fixture stops the instance before anyone looks for leaks.
            actions = [each for each in actions if each not in LEAKS]
        action = self.random.choice(actions)
        if action in LEAKS and not is_private:
            self.leakers.add(test)
            if "--flux-strict" in self.options:
                self.outcomes[test]["teardown"] = "failed"
        return [
            f"bodies.check({name}, {name if body else None!r})",
            f"bodies.{action}({name}, flux_instance_factory)",
        ]

    def step(self, fixture: Fixture, instance: tuple) -> list[str]:
        number = self.steps.get((fixture, instance), 0)
        lines = [f"bodies.step({fixture.name}, {number})"]
        if number is not None and self.chance(0.2):
            lines.append(f"bodies.{self.random.choice(STOPS)}({fixture.name}, None)")
            number = None
        self.steps[fixture, instance] = None if number is None else number + 1
        return lines
