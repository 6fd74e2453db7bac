"""Every route from a test to a program gives the same search paths, and every variable of ours is registered."""

from __future__ import annotations

import itertools
import os
import re
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import bindings
from pytest_flux.environment import variables
from pytest_flux.environment.child_environment import (
    CLOCK_COMMANDS,
    NODE_COMMANDS,
    SHELL_RC_PATH,
    STARTUP,
    contribute,
)
from pytest_flux.environment.python_path import FALLBACK

PACKAGE = Path(pytest_flux.__file__).parent
SITE = {"conf": {"fake-resources": {"nnodes": 2, "cores-per-node": 2}}, "clock": "auto"}
REAL = pytest.mark.system_flux

ROUTES = {
    "run": lambda instance, argv: instance.run(argv, check=True).stdout,
    "submit": lambda instance, argv: instance.submit(argv).output(text=True).stdout,
    "flux run": lambda instance, argv: instance.run(["flux", "run", *argv], check=True).stdout,
    "nested": lambda instance, argv: instance.run(["flux", "alloc", "-n1", "flux", "run", *argv], check=True).stdout,
}

# The settings, and the order of PATH outside jobs and in jobs.
INSTANCES = [
    pytest.param({"broker": "embedded"}, "second first flux user", "second first flux user", id="embedded"),
    pytest.param({"broker": "system"}, "second first user flux", "second first user flux", id="system", marks=REAL),
    pytest.param(SITE, "second first flux user clock", "second first node flux user clock", id="site"),
    pytest.param({**SITE, "role": "guest"}, *["second first node flux user clock"] * 2, id="guest"),
]

REPORT = """
echo "$PATH"; echo "$PYTHONPATH"
"$0" -c 'import flux; flux.Flux(); print("connected")'
bash -lc 'flux getattr size >/dev/null && command -v first'
"""


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python", "no_flux_on_path")
@pytest.mark.parametrize(("settings", "outside_jobs", "in_jobs"), INSTANCES)
def test_every_route_gives_the_same_environment(request, monkeypatch, tmp_path, settings, outside_jobs, in_jobs):
    if settings.get("broker") == "system":
        monkeypatch.setenv("PATH", os.path.dirname(request.getfixturevalue("system_flux")), prepend=":")
    monkeypatch.setenv("PATH", "/user", prepend=":")
    monkeypatch.setenv("PYTHONPATH", "/user")
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest_flux.start(**settings) as instance:
        programs = [instance.program(name) for name in ("first", "second")]
        # The second assignment undoes the machine's own profile.
        (tmp_path / ".bash_profile").write_text(f"PATH={os.defpath} BASH_ENV={instance.env['BASH_ENV']}\n")
        names = {"/user": "user", NODE_COMMANDS: "node", CLOCK_COMMANDS: "clock"}
        names |= {os.path.dirname(program.path): program.name for program in programs}
        names |= {place: "flux" for place in instance.env["PATH"].split(":") if os.path.exists(f"{place}/flux")}
        python_path = f"{bindings.directory()}:{FALLBACK}:/user"
        if "conf" in settings:
            # Our sitecustomize gives Python programs the host names of the site.
            python_path = f"{STARTUP}:{python_path}"
        for route, run in ROUTES.items():
            path, *others = run(instance, ["sh", "-c", REPORT, sys.executable]).splitlines()
            order = " ".join(names[place] for place in path.split(":") if place in names)
            assert order == (outside_jobs if route == "run" else in_jobs), route
            assert others == [python_path, "connected", programs[0].path], route


def test_the_order_of_contributions_does_not_matter():
    parts = {"stand-in": "/app", "fake node": NODE_COMMANDS, "flux": "/flux", "clock": CLOCK_COMMANDS}
    parts |= {"startup": STARTUP, "bindings": "/bindings"}
    for kinds in itertools.permutations(parts):
        environ = {"PATH": "/user:/bin", "PYTHONPATH": "/user", SHELL_RC_PATH: "/app"}
        for kind in (*kinds, kinds[0]):
            contribute(environ, kind, parts[kind])
        assert environ["PATH"] == f"/app:{NODE_COMMANDS}:/flux:/user:{CLOCK_COMMANDS}:/bin"
        assert environ["PYTHONPATH"] == f"{STARTUP}:/bindings:/user"


@pytest.fixture(scope="module")
def sources():
    files = (path for path in PACKAGE.rglob("*") if path.is_file() and "__pycache__" not in path.parts)
    return {str(path.relative_to(PACKAGE)): path.read_text(errors="replace") for path in files}


def test_the_register_lists_our_variables(sources):
    text = "".join(text for name, text in sources.items() if name != "environment/variables.py")
    registered = {name.rstrip("*") for table in (variables.FOR_USERS, *variables.INTERNAL.values()) for name in table}
    assert set(re.findall(r"PYTEST_FLUX_[A-Z_]+", text)) == registered, "update environment/variables.py"


def test_one_module_edits_the_search_paths(sources):
    editing = [name for name, text in sources.items() if re.search(r'\["(PYTHON)?PATH"\] \+?= ', text)]
    assert editing == ["environment/child_environment.py"]
