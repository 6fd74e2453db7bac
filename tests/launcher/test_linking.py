"""``flux-start --link``."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import pytest_flux
from tests.launcher.machine import ROOT, Machine
from tests.shell import PYTHON_SHEBANG


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.fixture
def instance() -> Iterator[pytest_flux.FluxInstance]:
    with pytest_flux.start(size=2, broker="embedded") as flux:
        yield flux


@pytest.mark.slow
def test_start_as_in_continuous_integration(machine: Machine) -> None:
    done = machine.flux_start(f"--link={machine.bin}")
    assert (done.returncode, done.stdout, done.stderr) == (0, f"{machine.bin}/flux: it is on PATH\n", "")
    done = machine.run("sh", "-c", "flux start -s2 flux exec -r all flux getattr size")
    assert (done.stdout, done.stderr) == ("2\n2\n", "")


@pytest.mark.slow
def test_start_does_not_ask_the_link_what_it_is(machine: Machine) -> None:
    machine.flux_start(f"--link={machine.bin}")
    done = machine.run("flux", "start", "-v", "--noexec", "true")
    assert "pytest_flux/embedded/libexec/flux-broker" in done.stderr
    done = machine.run("flux", "start", "printenv", "FLUX_EXEC_PATH", FLUX_EXEC_PATH="/nowhere")
    assert done.stdout == f"{ROOT}/pytest_flux/embedded/libexec\n"


@pytest.mark.slow
def test_other_commands_go_where_flux_uri_says(machine: Machine, instance: pytest_flux.FluxInstance) -> None:
    machine.flux_start(f"--link={machine.bin}")
    assert machine.run("flux", "getattr", "size", FLUX_URI=instance.uri).stdout == "2\n"
    lost = machine.run("flux", "getattr", "size")
    assert lost.returncode == 1
    assert "flux_open" in lost.stderr


@pytest.mark.slow
def test_attach_is_the_instance_without_flux_uri(machine: Machine, instance: pytest_flux.FluxInstance) -> None:
    machine.flux_start(f"--link={machine.bin}", f"--attach={instance.uri}")
    assert machine.run("flux", "getattr", "size").stdout == "2\n"
    assert machine.run("flux", "getattr", "size", FLUX_URI="local:///nowhere").returncode == 1
    assert machine.run("flux", "start", "-s1", "flux", "getattr", "size").stdout == "1\n"


def test_a_link_can_be_written_anew(machine: Machine) -> None:
    for _ in range(2):
        assert machine.flux_start(f"--link={machine.bin}").returncode == 0
    assert sorted(os.listdir(machine.bin)) == ["flux", "flux-python"]


def test_a_link_imports_only_its_entry_point(machine: Machine) -> None:
    """The script outlives upgrades, so a change to this import breaks the links of users."""
    machine.flux_start(f"--link={machine.bin}")
    lines = (machine.bin / "flux").read_text().splitlines()
    imports = [line for line in lines if "from pytest_flux" in line or "import pytest_flux." in line]
    assert imports == ["from pytest_flux.embedded.entry_points import run_linked"]
    assert lines[-1].startswith("sys.exit(run_linked(None))")


def test_a_link_keeps_the_flux_python_of_the_user(machine: Machine) -> None:
    machine.bin.mkdir(parents=True, exist_ok=True)
    (machine.bin / "flux-python").write_text("mine")
    assert machine.flux_start(f"--link={machine.bin}").returncode == 0
    assert (machine.bin / "flux-python").read_text() == "mine"


@pytest.mark.parametrize("kind", ["file", "wrapper", "directory", "dangling"])
def test_what_is_not_ours_stays(machine: Machine, kind: str) -> None:
    machine.bin.mkdir()
    place = machine.bin / "flux"
    if kind == "file":
        place.write_text("#!/bin/sh\n")
    elif kind == "wrapper":
        place.write_text(f"{PYTHON_SHEBANG}\nfrom pytest_flux.embedded.entry_points import run_linked\n\n")
    elif kind == "directory":
        place.mkdir()
    else:
        place.symlink_to("nowhere")
    done = machine.flux_start(f"--link={machine.bin}")
    assert done.returncode == 1
    assert done.stderr.startswith(f"flux-start: --link={machine.bin}: {place}")


def test_it_does_not_hide_an_installed_flux(machine: Machine) -> None:
    broker = machine.home / "prefix/libexec/flux/cmd/flux-broker"
    flux = machine.home / "prefix/bin/flux"
    for program in (broker, flux):
        program.parent.mkdir(parents=True)
        program.write_text("#!/bin/sh\n")
        program.chmod(0o755)
    done = machine.flux_start(f"--link={machine.bin}", PATH=f"{flux.parent}:/usr/bin:/bin")
    assert done.returncode == 1
    text = f"{machine.bin}/flux would hide the installed Flux at {flux}"
    assert done.stderr == f"flux-start: --link={machine.bin}: {text}\n"
    assert not machine.bin.exists()


@pytest.mark.system_flux
def test_it_does_not_hide_a_real_flux(machine: Machine, system_flux: str) -> None:
    done = machine.flux_start(f"--link={machine.bin}", PATH=f"{os.path.dirname(system_flux)}:/usr/bin:/bin")
    assert "would hide" in done.stderr
    assert not machine.bin.exists()


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--link=x", "--attach=0"], "--attach=0: "),
        (["--link="], "--link=: "),
        (["--link=x", "-s2"], "--link starts no instance, and cannot be combined with --test-size"),
        (
            ["--install-bindings", "--attach=last"],
            "--install-bindings starts no instance, and cannot be combined with --attach",
        ),
        (["--link=x", "true"], "--link and --install-bindings take no command"),
        (["--install-bindings", "true"], "--link and --install-bindings take no command"),
        (["--link=/etc/passwd/x"], "--link=/etc/passwd/x: /etc/passwd/x: Not a directory"),
    ],
)
def test_mistakes(machine: Machine, arguments: list[str], text: str) -> None:
    done = machine.flux_start(*arguments)
    assert done.returncode == 1
    assert done.stderr.startswith(f"flux-start: {text}")
    assert len(done.stderr.splitlines()) == 1
