"""Generate small projects that combine configuration files, options, markers, fixtures and scopes.

Inputs whose result has changed on purpose since 0.3.1 are not generated;
``tests/plugin/settings/test_settings_sources.py`` has those. They are TOML arrays for single values, a ``recovery``
outside the working directory, a marker's directory with a second instance, and keywords that are valid only together
with another source.
"""

from __future__ import annotations

import json
from random import Random

OPTIONS = {
    "size": [1, 2, 3],
    "timeout": [50, 70.5, "2m"],
    "exit_timeout": [5, "30s"],
    "personality": ["full", "full", "job", "system"],
    "scheduler": ["simple", "fluxion"],
    "pedantic": [True],
    "exit_mode": ["any", "leader"],
    "pmi_clique": ["none", "per-broker"],
    "broker_opts": ["-Stbon.topo=kary:1", "-Stbon.topo=kary:2,-v"],
    "cluster": ["site.toml"],
    "attr": [["log-level=6"], ["log-level=5", "log-ring-size=500"]],
    "conf": [["a.b=1"], ["a.b=text", "a.c=[1, 2]"]],
    "findings": [["error"], ["error", "ignore:leaked-state"]],
    "strict": [True],
    "stall_timeout": [100],
}
KEYWORDS = {
    "size": [1, 2, 3, [1, 2]],
    "timeout": [40, "90s", [41, 42]],
    "exit_timeout": [7, 8.5],
    "personality": ["full", "kvs", ["full", "job"]],
    "scheduler": [None, "", "simple"],
    "pedantic": [True, False],
    "exit_mode": [None, "leader"],
    "broker_opts": ["-v", ["-v", "-Slog-forward-level=6"], [("-v",), ()]],
    "cluster": ["site.toml", ("site.toml",), None],
    "attrs": [{}, {"log-level": 7}],
    "conf": [{"x": {"y": 1}}, [{}, {"a": {"b": 2}}]],
    "clock": [None, "manual"],
    "hosts": ["a,b", None],
}
OF_TESTS = {"fresh": [True, False, [True, False]], "stall_timeout": [None, "3m"]}

# These are slow to start or need more of the machine, so only projects without instances have them.
DRY_OPTIONS = {
    "wrap": ["env,A=1"],
    "role": ["guest"],
    "sandbox": ["true", "false", "/p/a, /p/b"],
    "recovery": ["old.tar"],
}
DRY_KEYWORDS = {
    "wrap": ["env,B=1", ("env", "B=2"), ["env", "nice"]],
    "role": ["owner", "guest"],
    "sandbox": [True, False, (), "/p/c", ["/p/c", ("/p/d", "/p/e")]],
    "recovery": [None, True, "old.tar", "missing.tar"],
}
WRONG_OPTIONS = [("size", 0), ("size", "many"), ("scope", "modul"), ("attr", ["a"]), ("findings", ["error:nothing"])]
WRONG_KEYWORDS = [("siez", 2), ("size", []), ("size", "2"), ("role", "root"), ("attrs", 1), ("timeout", -1)]
SCOPES = ["function", "class", "package", "module", "session"]
SECTIONS = [
    ("pytest.ini", "pytest"),
    ("tox.ini", "pytest"),
    ("setup.cfg", "tool:pytest"),
    ("pyproject.toml", "tool.pytest.ini_options"),
    ("pyproject.toml", "tool.pytest"),
]
SITE = '[[resource.config]]\nhosts = "node[1-4]"\ncores = "0-3"\n'


class Generator:
    """The source of one project. A *live* project starts its instances; the others only resolve their settings."""

    def __init__(self, seed: str, *, is_live: bool) -> None:
        self.random = Random(seed)
        self.is_live = is_live
        # With few names, the sources of a project often set the same one, which is what shows their precedence.
        names = sorted({*OPTIONS, *KEYWORDS, *OF_TESTS, *(() if is_live else DRY_KEYWORDS)})
        self.names = {"size", "timeout", *self.random.sample(names, 6)}
        self.names |= {"attr"} if "attrs" in self.names else set()

    def project(self) -> dict:
        choice = self.random.choice
        file, section = choice(SECTIONS)
        files = {
            file: f"[{section}]\n" + "".join(_line(file, *each) for each in self.options().items()),
            "conftest.py": self.conftest(),
            "tests/test_it.py": self.module(),
            **dict.fromkeys(("old.tar", "tests/old.tar"), ""),
            **dict.fromkeys(("site.toml", choice(["site.toml", "tests/site.toml"])), SITE),
        }
        arguments = [word for each in self.options().items() for word in _words(*each)]
        arguments += choice([[]] * 9 + [["-o", "flux_timeout=33"]])
        return {"files": files, "arguments": arguments, "cwd": choice([".", ".", "tests"]), "is_live": self.is_live}

    def pick(self, table: dict, wrong: list) -> dict:
        names = [name for name in table if name in self.names and self.random.random() < 0.3]
        picked = {name: self.random.choice(table[name]) for name in names}
        return picked | dict([self.random.choice(wrong)] if self.random.random() < 0.012 else [])

    def options(self) -> dict:
        options = self.pick(OPTIONS | DRY_OPTIONS, WRONG_OPTIONS)
        if self.random.random() < 0.4:
            # The last two scopes start instances in advance.
            options["scope"] = self.random.choice(SCOPES if self.is_live else SCOPES[:3])
        return options

    def keywords(self, more: dict | None = None, *, lists: float = 0.3) -> str:
        picked = self.pick(KEYWORDS | DRY_KEYWORDS | (more or {}), WRONG_KEYWORDS)
        has_lists = self.random.random() < lists
        return ", ".join(
            f"{name}={value!r}" for name, value in picked.items() if has_lists or type(value) is not list
        )

    def marker(self, *, lists: float) -> str:
        keywords = self.keywords(OF_TESTS, lists=lists)
        positional = keywords.removeprefix("size=")
        return self.random.choice([f"pytest.mark.flux({keywords})", f"pytest_flux.mark({positional})"])

    def conftest(self) -> str:
        choice = self.random.choice
        return f"""\
import pytest, pytest_flux

custom = pytest_flux.flux_instance(scope={choice(SCOPES)!r}, {self.keywords()})
computed = pytest_flux.flux_instance(size=lambda request: 2)

@pytest.fixture(scope={choice(SCOPES)!r})
def made(flux_instance_factory):
    return flux_instance_factory({self.keywords(lists=0)})
"""

    def module(self) -> str:
        lines = ["import pytest, pytest_flux", f"pytestmark = {self.marker(lists=0.05)}"]
        count = 2 if self.is_live else 3
        for number in range(count):
            lines += self.test(f"test_{number}(")
        lines += [f"@{self.marker(lists=0.1)}", "class TestClass:"]
        for number in range(count):
            lines += [f"    {line}" for line in self.test(f"test_{number}(self, ")]
        return "\n".join(lines) + "\n"

    def test(self, start: str) -> list[str]:
        choice, call = self.random.choice, self.keywords(lists=0)
        parameters = f"@pytest.mark.parametrize('flux_instance', [2, dict({call})], indirect=True)"
        directory = f"@pytest.mark.flux({choice(['statedir', 'rundir'])}='d{self.random.randrange(1000)}')"
        decorators, fixture, body = choice(
            [
                *[([], name, f"see({name})") for name in ("flux_instance", "custom", "computed", "made")],
                ([], "flux_instance", "see(flux_instance); flux_instance.kvs.put('leaked', '1')"),
                ([], "flux_instance", "see(flux_instance); assert flux_instance.size == 1"),
                ([], "flux_instance", f"see(flux_instance); see(flux_instance({call}))"),
                ([], "flux_instance_factory", f"see(flux_instance_factory({call}))"),
                ([parameters], "flux_instance", "see(flux_instance)"),
                ([directory], "flux_instance", "see(flux_instance); flux_instance.stop(); see(flux_instance())"),
                ([directory], "flux_instance_factory", "see(flux_instance_factory())"),
                ([], "", "pass"),
            ]
        )
        marker = self.marker(lists=0.7 if fixture == "flux_instance" and not decorators else 0.05)
        return [*decorators, *choice([[], [f"@{marker}"]]), f"def {start}see, {fixture}): {body}"]


def _line(file: str, name: str, value: object) -> str:
    if file.endswith(".toml"):
        value = json.dumps(value)
    elif isinstance(value, list):
        value = "".join(f"\n    {each}" for each in value)
    return f"flux_{name} = {value}\n"


def _words(name: str, value: object) -> list[str]:
    option = f"--flux-{name.replace('_', '-')}"
    values = value if isinstance(value, list) else [value]
    return [option if each is True else f"{option}={each}" for each in values]
