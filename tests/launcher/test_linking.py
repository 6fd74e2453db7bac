"""``flux-start --link`` and ``--install-bindings``."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.environment import python_path
from pytest_flux.launcher import linking
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.release import FOLLOWED
from tests.shell import PYTHON_SHEBANG

ROOT = Path(pytest_flux.__file__).parent.parent


class Machine:
    """A machine without Flux: its PATH and its home."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.bin = home / "bin"
        self.environ = {
            "PATH": f"{self.bin}:/usr/bin:/bin",
            "HOME": str(home),
            "PYTHONPATH": str(ROOT),
            "LC_ALL": "C.UTF-8",
            "SHELL": "/bin/sh",
        }

    def run(self, *command: str, **environ: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=self.home,
            env={**self.environ, **environ},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def flux_start(self, *arguments: str, **environ: str) -> subprocess.CompletedProcess[str]:
        return self.run(sys.executable, "-m", "pytest_flux.launcher.flux_start", *arguments, **environ)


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


OUTDATED_SCRIPT = """\
{shebang}
import sys
parent = {parent!r}
sys.path.insert(0, parent)
import pytest_flux
sys.path.append(sys.path.pop(0))
from pytest_flux.system.python_path import prefer_installed
prefer_installed()
from pytest_flux.{module} import main
sys.exit(main())
"""


@pytest.mark.parametrize("module", ["cli.flux", "embedded.commands.flux"])
def test_the_script_of_an_earlier_release_is_replaced(machine: Machine, module: str) -> None:
    machine.bin.mkdir()
    script = machine.bin / "flux"
    script.write_text(OUTDATED_SCRIPT.format(shebang=PYTHON_SHEBANG, parent=str(ROOT), module=module))
    script.chmod(0o755)
    assert "ModuleNotFoundError" in machine.run("flux", "version").stderr
    done = machine.flux_start(f"--link={machine.bin}")
    assert (done.returncode, done.stderr) == (0, "")
    assert FOLLOWED in machine.run("flux", "version").stdout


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
        place.write_text(f"{PYTHON_SHEBANG}\nfrom pytest_flux.embedded.commands.flux import main\nmain()\n")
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


OTHER_HOME = """
import sys

def test_it(flux_instance_factory, monkeypatch, tmp_path):
    for name in ("HOME", "XDG_DATA_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    from pytest_flux import bindings

    assert bindings.check()
    instance = flux_instance_factory()
    command = [sys.executable, "-c", "import flux; flux.Flux()"]
    instance.submit(command).check()
    instance.run(["flux", "run", *command], check=True)
    instance.run(["flux", "exec", *command], check=True)
    assert instance.handle().attr_get("rank") == "0"
"""


def python_without_the_wheel(place: Path) -> str:
    """Create an environment with all our packages but flux-python, and return its Python."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
    (packages,) = place.glob("lib/python*/site-packages")
    for entry in Path(pytest.__file__).parent.parent.iterdir():
        if not entry.name.startswith(("flux", "_flux", "pytest-flux")):
            (packages / entry.name).symlink_to(entry)
    return f"{place}/bin/python"


@pytest.mark.slow
def test_bindings_from_the_wheel_of_another_platform(machine: Machine) -> None:
    """``--install-bindings`` installs usable bindings from a flux-python wheel that was built for another platform.

    It verifies the hash and tolerates concurrent runs. The fake wheel has a C module that cannot be loaded.
    """
    # Neither the newest Python that it could be for, nor the one that runs this.
    version = "cp313" if sys.version_info.minor != 13 else "cp312"
    info = f"flux_python-{python_path.FLUX_PYTHON}.dist-info"
    wheel = machine.home / f"flux_python-{python_path.FLUX_PYTHON}-{version}-{version}-manylinux_2_17_x86_64.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("flux/__init__.py", "from _flux._core import lib\nprint(lib.flux_core_version_string())\n")
        archive.writestr("_flux/_core.abi3.so", "for another machine")
        archive.writestr("src/__init__.py", "")
        archive.writestr("src/_core_preproc.h", "")
        archive.writestr(
            f"{info}/METADATA",
            f"Metadata-Version: 2.1\nName: flux-python\nVersion: {python_path.FLUX_PYTHON}\nRequires-Dist: cffi\n",
        )
        archive.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nTag: {version}-{version}-manylinux_2_17_x86_64\n")
        archive.writestr(f"{info}/RECORD", "")
    pip = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(machine.home), "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
    python = python_without_the_wheel(machine.home / "venv")
    install = python, "-m", "pytest_flux.launcher.flux_start", "--install-bindings"
    rejected = machine.run(*install, **pip)
    assert rejected.returncode == 1
    assert "DO NOT MATCH THE HASHES" in rejected.stderr
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    (machine.home / "pins").write_text(f"flux-python=={python_path.FLUX_PYTHON} --hash=sha256:{digest}")
    program = "from pytest_flux.launcher import linking; linking.REQUIREMENTS = 'pins'; linking.install_bindings()"
    with ThreadPoolExecutor() as pool:
        both = list(pool.map(lambda _: machine.run(python, "-c", program, **pip), range(2)))
    done, second = sorted(both, key=lambda each: "already" in each.stdout)
    assert second.returncode == 0, second.stderr
    directory = python_path.installed_files({"HOME": "", "XDG_DATA_HOME": str(machine.home / ".local/share")})
    assert done.returncode == 0, done.stderr
    assert f"--target {directory}" in done.stdout
    assert sorted(os.listdir(directory)) == ["_flux", "flux", info]
    assert os.path.isfile(f"{directory}/_flux/_core_preproc.h")
    ran = machine.run(*install[:-1], "-s1", "--broker=embedded", sys.executable, "-S", "-c", "import flux")
    assert (ran.stdout, ran.stderr) == (f"b'{FOLLOWED}'\n", "")
    assert "already" in machine.run(*install, **pip).stdout
    # The Python that ran the command has them as it would have the wheel.
    shutil.rmtree(directory)
    program = "import importlib.metadata; print(importlib.metadata.version('flux-python'))"
    assert machine.run(python, "-c", program, HOME="/nowhere").stdout == f"{python_path.FLUX_PYTHON}\n"
    assert "flux-python" not in machine.run(python, "-m", "pip", "check").stdout.replace("_", "-")


@pytest.mark.slow
def test_bindings_in_the_data_directory_survive_a_change_of_home(machine: Machine, flux_python: str) -> None:
    """Bindings that are installed only in the user's data directory still work after a test changes ``HOME``."""
    python = python_without_the_wheel(machine.home / "venv")
    files = Path(python_path.installed_files(machine.environ))
    files.mkdir(parents=True)
    source = Path(python_path.own_package() or f"{python_path.find_files(os.environ)}/flux").parent
    for entry in (source / "flux", source / "_flux", *source.glob("flux_python-*")):
        (files / entry.name).symlink_to(entry)
    (machine.home / "test_it.py").write_text(OTHER_HOME)
    options = "-p", "flux", "--flux-broker=embedded"
    done = machine.run(python, "-m", "pytest", *options, "test_it.py", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert " 1 passed in " in done.stdout, done.stdout + done.stderr


@pytest.mark.slow
def test_bindings_that_pip_does_not_find(machine: Machine) -> None:
    done = machine.flux_start("--install-bindings", PIP_NO_INDEX="1")
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1] == "flux-start: --install-bindings: pip failed with exit code 1"
    assert [path for path in (machine.home / ".local/share/pytest-flux").iterdir() if path.suffix != ".lock"] == []


@pytest.mark.parametrize("uninstalled", ["packages", "data"])
def test_the_headers_of_uninstalled_bindings_are_ignored_and_replaced(tmp_path, monkeypatch, uninstalled):
    def install_wheel(directory):
        for name in ("flux/__init__.py", "_flux/__init__.py", "src/core.h"):
            Path(directory, name).parent.mkdir(parents=True)
            Path(directory, name).touch()

    copies = {name: tmp_path / name / python_path.FILES for name in ("packages", "data")}
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.setattr(sysconfig, "get_path", lambda _: str(tmp_path / "packages"))
    monkeypatch.setattr(python_path, "own_package", lambda: None)
    monkeypatch.setattr(linking, "_install_newest_wheel", install_wheel)
    linking.install_bindings()
    broken, (intact,) = copies.pop(uninstalled), copies.values()
    shutil.rmtree(broken / "flux")
    monkeypatch.setattr(sys, "path", [str(broken), str(intact), *sys.path])
    assert python_path.find_files({}) == str(intact)
    linking.install_bindings()
    assert python_path.find_files({}) == str(broken)


def test_the_bindings_of_a_faster_process_are_kept(tmp_path: Path) -> None:
    # Programs may be importing them already.
    def install(directory: Path, text: str) -> None:
        (directory / "flux").mkdir(parents=True)
        (directory / "flux/__init__.py").write_text(text)

    target = tmp_path / "data/bindings"
    with linking._new_directory(str(target)) as draft:
        install(Path(draft), "ours")
        install(target, "theirs")
    assert (target / "flux/__init__.py").read_text() == "theirs"
    assert list(target.parent.iterdir()) == [target]


def test_pip_is_found_outside_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(linking, "find_spec", lambda _: None)
    monkeypatch.setitem(sysconfig.get_config_vars(), "WHEEL_PKG_DIR", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(LaunchError, match="has no pip, and uv is not on PATH"):
        linking._find_pip()
    (tmp_path / "uv").touch(0o755)
    assert linking._find_pip()[:3] == [str(tmp_path / "uv"), "tool", "run"]
    with zipfile.ZipFile(tmp_path / "pip-25.0-py3-none-any.whl", "w") as archive:
        archive.writestr("pip/__main__.py", "print('bundled')")
    assert subprocess.check_output(linking._find_pip()) == b"bundled\n"


def test_the_pinned_bindings_are_those_of_the_followed_release() -> None:
    assert f"flux-python=={python_path.FLUX_PYTHON}" in Path(linking.REQUIREMENTS).read_text().split()
