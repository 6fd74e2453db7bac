"""PYTHONPATH of what an embedded instance runs, and of a real Flux inside one."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from importlib.util import find_spec

import pytest

import pytest_flux
from pytest_flux import FluxInstance, bindings
from pytest_flux.environment import python_path
from pytest_flux.launcher.command import broker_environ
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.protocol import changes

OURS = bindings.directory()
WHICH = "import _flux._core as core, flux; print(core.__file__, flux.Flux().attr_get('size'))"


@pytest.fixture(scope="module")
def instance() -> Iterator[FluxInstance]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", "/users")
        with pytest_flux.start(broker="embedded") as running:
            yield running


def output(instance: FluxInstance, *command: str) -> str:
    return instance.run(command, check=True).stdout


@pytest.mark.slow
def test_programs_and_jobs_have_our_bindings_on_pythonpath(instance: FluxInstance) -> None:
    places = output(instance, "printenv", "PYTHONPATH").rstrip().split(":")
    assert (places[0], places[-1]) == (OURS, "/users")
    assert output(instance, "flux", "run", "printenv", "PYTHONPATH").rstrip().split(":") == places
    assert output(instance, "flux", "start", "printenv", "PYTHONPATH").rstrip().split(":") == places


@pytest.mark.slow
def test_flux_commands_set_pythonpath(instance: FluxInstance) -> None:
    bare = {"env": {**instance.env, "PYTHONPATH": "/users"}}
    links = output(instance, "flux", "config", "builtin", "python_path").rstrip()
    shown = instance.run(["flux", "env"], **bare).stdout
    value = next(line for line in shown.splitlines() if line.startswith("export PYTHONPATH="))
    assert value.startswith(f"export PYTHONPATH='{links}:")
    assert instance.run(["flux", "env", "printenv", "PYTHONPATH"], **bare).stdout.startswith(f"{links}:")
    script = "import os; print(os.environ['PYTHONPATH'])"
    assert instance.run(["flux", "python", "-c", script], **bare).stdout.startswith(f"{OURS}:")
    assert output(instance, "flux", "python", "--get-path") == f"{links}\n"


@pytest.mark.usefixtures("flux_python")
def test_another_python_imports_flux_with_only_get_path_on_pythonpath(tmp_path):
    """``flux python --get-path`` suffices for a Python that has only the dependencies of the bindings."""
    for name in filter(find_spec, ("yaml", "ply", "cffi")):
        (tmp_path / name).symlink_to(os.path.dirname(find_spec(name).origin))
    with pytest_flux.start(broker="embedded", rundir=tmp_path / "run") as instance:
        links = output(instance, "flux", "python", "--get-path").rstrip()
        environ = {**instance.env, "PYTHONPATH": links}
        done = instance.run([sys.executable, "-S", "-c", WHICH], env=environ, cwd=tmp_path, check=True)
        assert done.stdout.split()[1] == "1"
        assert sorted(os.listdir(links)) == ["_flux", "flux"]
    assert not os.path.exists(links)


@pytest.mark.parametrize(
    ("value", "added", "removed"), [(f"/a::{OURS}:/b", f"{OURS}:/a::/b", "/a::/b"), ("", OURS, None)]
)
def test_the_value_keeps_what_users_have(value, added, removed, monkeypatch):
    monkeypatch.setattr(python_path, "find_library", lambda _: None)
    environ = {"PYTHONPATH": value}
    python_path.add_bindings(environ)
    assert environ["PYTHONPATH"] == added
    python_path.remove_bindings(environ)
    assert environ.get("PYTHONPATH") == removed


@pytest.mark.parametrize(("value", "expected"), [(OURS, None), (f"{OURS}:/users", "/users"), ("/users", "/users")])
def test_real_brokers_do_not_get_our_bindings(value: str, expected: str | None) -> None:
    engine = Engine("system", "/nowhere/flux-broker", {})
    environ = broker_environ(LaunchSpec(), engine, None, "", {"PYTHONPATH": value})
    assert environ.get("PYTHONPATH") == expected


@pytest.mark.system_flux
def test_a_real_flux_command_imports_its_own_bindings(instance: FluxInstance, system_flux: str) -> None:
    core, size = output(instance, system_flux, "python", "-c", WHICH).split()
    assert not core.startswith(OURS)
    assert size == "1"
    assert "JOBID" in output(instance, system_flux, "jobs", "-a")


@pytest.mark.system_flux
def test_real_bindings_later_on_pythonpath_use_their_own_c_module(instance: FluxInstance, system_flux: str) -> None:
    """If flux-core's bindings follow ours on PYTHONPATH, ``import flux`` loads their ``_core.so``."""
    script = "import os, sys, flux; print(sys.executable, os.path.dirname(os.path.dirname(flux.__file__)))"
    python, place = output(instance, system_flux, "python", "-c", script).split()
    environ = {**instance.env, "PYTHONPATH": f"{OURS}:{place}"}
    done = instance.run([python, "-c", WHICH], env=environ, check=True)
    assert done.stdout.split() == [os.path.join(place, "_flux", "_core.so"), "1"]


@pytest.mark.system_flux
@pytest.mark.since(changes.PLAIN_PYTHON_PATH)
def test_a_nested_real_instance_gets_only_the_users_pythonpath(instance: FluxInstance, system_flux: str) -> None:
    environ = {**instance.env, "PATH": f"{os.path.dirname(system_flux)}:{instance.env['PATH']}"}
    command = [
        sys.executable,
        "-m",
        "pytest_flux.launcher.flux_start",
        "-s1",
        "--broker=system",
        "printenv",
        "PYTHONPATH",
    ]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == "/users\n"
