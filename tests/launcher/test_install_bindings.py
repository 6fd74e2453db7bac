"""``flux-start --install-bindings``."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from pytest_flux.bindings import OLDEST
from pytest_flux.environment import python_path
from pytest_flux.environment.python_path import FLUX_PYTHON
from pytest_flux.launcher import install_bindings as installer
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.release import FOLLOWED
from tests.launcher.machine import Machine


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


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
    version = "cp313"
    info = f"flux_python-{FLUX_PYTHON}.dist-info"
    wheel = machine.home / f"flux_python-{FLUX_PYTHON}-{version}-{version}-manylinux_2_17_x86_64.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("flux/__init__.py", "from _flux._core import lib\nprint(lib.flux_core_version_string())\n")
        archive.writestr("_flux/_core.abi3.so", "for another machine")
        archive.writestr("src/__init__.py", "")
        archive.writestr("src/_core_preproc.h", "")
        archive.writestr(
            f"{info}/METADATA",
            f"Metadata-Version: 2.1\nName: flux-python\nVersion: {FLUX_PYTHON}\nRequires-Dist: cffi\n",
        )
        archive.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nTag: {version}-{version}-manylinux_2_17_x86_64\n")
        archive.writestr(f"{info}/RECORD", "")
    pip = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(machine.home), "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
    python = python_without_the_wheel(machine.home / "venv")
    install = python, "-m", "pytest_flux.launcher.flux_start", "--install-bindings"
    rejected = machine.run(*install, **pip)
    assert rejected.returncode == 1
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    assert digest in rejected.stderr
    (machine.home / f"{FLUX_PYTHON}.txt").write_text(f"flux-python=={FLUX_PYTHON} --hash=sha256:{digest}")
    program = "import pytest_flux.launcher.install_bindings as it; it.REQUIREMENTS = '.'; it.install_bindings()"
    with ThreadPoolExecutor() as pool:
        both = list(pool.map(lambda _: machine.run(python, "-c", program, **pip), range(2)))
    done, second = sorted(both, key=lambda each: "already" in each.stdout)
    assert second.returncode == 0, second.stderr
    directory = python_path.installed_files({"HOME": "", "XDG_DATA_HOME": str(machine.home / ".local/share")})
    assert done.returncode == 0, done.stderr
    assert f"--target {directory}" in done.stdout
    assert sorted(os.listdir(directory)) == ["_flux", "flux", info]
    assert os.path.isfile(f"{directory}/_flux/_core_preproc.h")
    ran = machine.run(
        *install[:-1],
        "-s1",
        "--broker=embedded",
        python_without_the_wheel(machine.home / "other"),
        "-c",
        "import flux",
    )
    assert (ran.stdout, ran.stderr) == (f"b'{FOLLOWED}'\n", "")
    assert "already" in machine.run(*install, **pip).stdout
    # The Python that ran the command has them as it would have the wheel.
    shutil.rmtree(directory)
    program = "import importlib.metadata; print(importlib.metadata.version('flux-python'))"
    assert machine.run(python, "-c", program, HOME="/nowhere").stdout == f"{FLUX_PYTHON}\n"
    assert "flux-python" not in machine.run(python, "-m", "pip", "check").stdout.replace("_", "-")


@pytest.mark.slow
def test_bindings_in_the_data_directory_survive_a_change_of_home(machine: Machine, flux_python: str) -> None:
    """Bindings that are installed only in the user's data directory still work after a test changes ``HOME``."""
    python = python_without_the_wheel(machine.home / "venv")
    files = Path(python_path.installed_files(machine.environ))
    files.mkdir(parents=True)
    source = Path(python_path.find_library(os.environ))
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


@pytest.fixture
def places(tmp_path, monkeypatch):
    """Let the installer work in an empty site-packages and data directory, without pip."""

    def install_wheel(directory, _version):
        for name in ("flux/__init__.py", "_flux/__init__.py", "src/core.h"):
            Path(directory, name).parent.mkdir(parents=True)
            Path(directory, name).touch()

    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.setattr(sysconfig, "get_path", lambda _: str(tmp_path / "packages"))
    monkeypatch.setattr(python_path, "own_package", lambda: None)
    monkeypatch.setattr(installer, "_install_newest_wheel", install_wheel)
    return {name: tmp_path / name for name in ("packages", "data")}


@pytest.mark.parametrize("uninstalled", ["packages", "data"])
def test_the_headers_of_uninstalled_bindings_are_ignored_and_replaced(places, monkeypatch, uninstalled):
    copies = {name: place / python_path.files_of(FLUX_PYTHON) for name, place in places.items()}
    installer.install_bindings()
    broken, (intact,) = copies.pop(uninstalled), copies.values()
    shutil.rmtree(broken / "flux")
    monkeypatch.setattr(sys, "path", [str(broken), str(intact), *sys.path])
    assert python_path.find_files({}) == str(intact)
    installer.install_bindings()
    assert python_path.find_files({}) == str(broken)


def test_the_release_that_was_installed_last_is_in_use(places, monkeypatch):
    monkeypatch.setattr(sys, "path", [place for place in sys.path if not python_path.version_in(place)])
    for release, version in [(None, FLUX_PYTHON), ("0.85", "0.85.0"), ("0.82.0", "0.82.0"), (None, FLUX_PYTHON)]:
        installer.install_bindings(release)
        files = python_path.files_of(version)
        assert python_path.find_files({}) == str(places["data"] / files)
        assert (places["packages"] / "pytest-flux-bindings.pth").read_text() == f"{files}\n"


def test_a_copy_of_another_release_that_cannot_be_replaced(places, monkeypatch):
    places["packages"].touch()
    monkeypatch.setattr(sys, "path", [place for place in sys.path if not python_path.version_in(place)])
    sys.path.append(f"/environment/{python_path.files_of(FLUX_PYTHON)}")
    installer.install_bindings()
    with pytest.raises(LaunchError, match="still uses the bindings in /environment/"):
        installer.install_bindings("0.85")


@pytest.mark.parametrize("release", ["0.81", "0", "", "../0.85"])
def test_a_release_that_is_not_tested(places, release):
    with pytest.raises(
        LaunchError, match=rf"invalid --install-bindings=.*; valid values: 0\.82\.0, .*{FLUX_PYTHON}$"
    ):
        installer.install_bindings(release)


def test_the_bindings_of_the_environment_stay_in_use(places, monkeypatch):
    own = places["packages"]
    (own / "flux_python-0.86.0.dist-info").mkdir(parents=True)
    monkeypatch.setattr(python_path, "own_package", lambda: f"{own}/flux")
    with pytest.raises(LaunchError, match=r"would still use its own bindings .* install flux-python==0\.85\.0"):
        installer.install_bindings("0.85")
    installer.install_bindings("0.86")
    installer.install_bindings()
    assert (python_path.find_library({}), python_path.directories({})) == (str(own), [python_path.REPLACEMENT])


def test_the_bindings_of_a_faster_process_are_kept(tmp_path: Path) -> None:
    # Programs may be importing them already.
    def install(directory: Path, text: str) -> None:
        (directory / "flux").mkdir(parents=True)
        (directory / "flux/__init__.py").write_text(text)

    target = tmp_path / "data/bindings"
    with installer._new_directory(str(target)) as draft:
        install(Path(draft), "ours")
        install(target, "theirs")
    assert (target / "flux/__init__.py").read_text() == "theirs"
    assert list(target.parent.iterdir()) == [target]


def test_pip_is_found_outside_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installer, "find_spec", lambda _: None)
    monkeypatch.setitem(sysconfig.get_config_vars(), "WHEEL_PKG_DIR", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(LaunchError, match="has no pip, and uv is not on PATH"):
        installer._find_pip()
    (tmp_path / "uv").touch(0o755)
    assert installer._find_pip()[:3] == [str(tmp_path / "uv"), "tool", "run"]
    with zipfile.ZipFile(tmp_path / "pip-25.0-py3-none-any.whl", "w") as archive:
        archive.writestr("pip/__main__.py", "print('bundled')")
    assert subprocess.check_output(installer._find_pip()) == b"bundled\n"


def test_a_download_without_a_version_file_is_found(tmp_path: Path) -> None:
    """The default release of pytest-flux 3.0 got no such file."""
    assert (
        python_path.installed_files({"XDG_DATA_HOME": str(tmp_path)}) == f"{tmp_path}/pytest-flux/flux-python-0.88.0"
    )


def test_each_tested_release_is_pinned() -> None:
    versions = installer.pinned_versions()
    minors = range(int(OLDEST.split(".")[1]), int(FLUX_PYTHON.split(".")[1]) + 1)
    assert versions == [f"0.{minor}.0" for minor in minors]
    for version in versions:
        pin, *hashes = Path(installer.REQUIREMENTS, f"{version}.txt").read_text().replace("\\", "").split()
        assert pin == f"flux-python=={version}"
        assert {each.partition(":")[0] for each in hashes} == {"--hash=sha256"}
