"""``flux-start --install-bindings``: provide ``import flux`` where PyPI has no wheel of flux-python."""

from __future__ import annotations

import glob
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from importlib.util import find_spec

from filelock import FileLock

from pytest_flux.environment import python_path
from pytest_flux.environment.bindings_remedy import NEWEST_WHEEL, lacking_dependencies, pip_command
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.release import parse_release
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.file_locks import has_locks
from pytest_flux.system.replacing import replacing
from pytest_flux.system.unpatched import open, os, shutil, subprocess

REQUIREMENTS = os.path.join(os.path.dirname(__file__), "flux-python")
"""For each tested release, a file ``VERSION.txt`` with the hashes of its wheels."""

_PLATFORM = "manylinux_2_17_x86_64"
_OLDEST_WHEEL = 10


def install_bindings(release: str | None = None) -> None:
    """Install the Python files of a release of `flux-python` with pip, and make it the one in use.

    The files come from a wheel for x86-64. They are the same for each Python, and our bindings need no other files.
    Raises LaunchError.
    """
    version = python_path.FLUX_PYTHON if release is None else _tested_version(release)
    own = python_path.own_package()
    if release is not None and own is not None and not glob.glob(f"{glob.escape(own)}_python-{version}.dist-info"):
        raise LaunchError(
            f"--install-bindings={release}: this Python would still use its own bindings in {own}; remove them, or "
            f"replace them with {pip_command(f'flux-python=={version}')}"
        )
    directory = os.path.join(python_path.data_home(os.environ), python_path.files_of(version))
    parent = os.path.dirname(directory)
    try:
        os.makedirs(parent, exist_ok=True)
        # Parallel CI jobs often share a home directory.
        with FileLock(f"{parent}/flux-python.lock") if has_locks(parent) else nullcontext():
            _install_once(directory, version)
            if python_path.installed_files(os.environ) != directory:
                _write_line(python_path.version_file(os.environ), version)
            if own is None:
                _add_to_this_python(directory, version)
            else:
                print(f"{sys.executable} keeps its own bindings in {own}.")
    except OSError as error:
        raise LaunchError(f"--install-bindings: {error.filename or directory}: {error.strerror or error}") from None
    if lacking := lacking_dependencies():
        print(f"The bindings also need {' and '.join(lacking)}: {pip_command(*lacking)}")


def pinned_versions() -> list[str]:
    """The releases whose hashes we have, the oldest first."""
    return sorted((name.removesuffix(".txt") for name in os.listdir(REQUIREMENTS)), key=parse_release)


def _tested_version(release: str) -> str:
    """Complete a release to the version of the wheel. Raises LaunchError."""
    versions = pinned_versions()
    for version in reversed(versions):
        if release in (version, version.rpartition(".")[0]):
            return version
    raise LaunchError(f"invalid --install-bindings={release}; valid values: {', '.join(versions)}")


def _install_once(directory: str, version: str) -> None:
    if python_path.has_package(directory):
        print(f"flux-python {version} is already in {directory}; remove it to reinstall")
        return
    print(f"Installing the Python files of flux-python {version} ({_PLATFORM}):", flush=True)
    with _new_directory(directory) as draft:
        _install_newest_wheel(draft, version)
        _keep_files_of_flux(draft)
    print(f"Installed in {directory}, for environments that have no bindings of their own.")


def _write_line(path: str, line: str) -> None:
    """Running programs may read the file at any moment."""
    with replacing(path) as file:
        file.write(f"{line}\n".encode())


def _add_to_this_python(directory: str, version: str) -> None:
    """Put a copy of the files at the end of this Python's path.

    A copy also serves other users, as in a container image, and does not make them run code from our home directory.
    """
    packages = sysconfig.get_path("purelib")
    copy = f"{packages}/{python_path.files_of(version)}"
    try:
        if not python_path.has_package(copy):
            with _new_directory(copy) as draft:
                shutil.copytree(directory, draft)
                _make_portable(draft)
        _write_line(f"{packages}/pytest-flux-bindings.pth", python_path.files_of(version))
    except OSError as error:
        if other := next((place for place in sys.path if python_path.version_in(place) not in ("", version)), None):
            raise LaunchError(
                f"--install-bindings: this Python still uses the bindings in {other}, because {packages} cannot be "
                f"changed ({error.strerror or error}); run the command as its owner, or use another environment"
            ) from None
        print(f"Cannot copy them to {packages} ({error.strerror or error}), so only pytest-flux will find them.")
    else:
        print(f"{sys.executable} has its own copy in {copy}.")


def _make_portable(directory: str) -> None:
    """Drop the unused C module's platform and requirements from the metadata, or ``pip check`` would fail."""
    for name, line, replacement in (
        ("METADATA", rb"Requires-Dist:.*\n", b""),
        ("WHEEL", rb"Tag:.*", b"Tag: py3-none-any"),
    ):
        for path in glob.glob(f"{glob.escape(directory)}/flux_python-*.dist-info/{name}"):
            with open(path, "rb") as file:
                text = re.sub(b"(?m)^" + line, replacement, file.read())
            with open(path, "wb") as file:
                file.write(text)


@contextmanager
def _new_directory(directory: str) -> Iterator[str]:
    """Yield the path of a draft, which becomes ``directory`` unless another process has been faster."""
    draft = f"{directory}.{os.urandom(4).hex()}"
    os.makedirs(os.path.dirname(directory), exist_ok=True)
    try:
        yield draft
        if not python_path.has_package(directory):
            # Remove what `pip uninstall` has left.
            discard_tree(directory)
        os.rename(draft, directory)
    except OSError:
        if not python_path.has_package(directory):
            raise
    finally:
        discard_tree(draft)


def _install_newest_wheel(directory: str, version: str) -> None:
    """Run pip for each version of Python, the newest first, until a wheel is installed. Raises LaunchError.

    Each run of pip finds only wheels for one version.
    """
    command = [*_find_pip(), "install", "--quiet", "--target", directory, "--platform", _PLATFORM]
    command += ["--only-binary=:all:", "--no-deps", "--no-compile"]
    command += ["--require-hashes", "-r", f"{REQUIREMENTS}/{version}.txt"]
    for minor in range(NEWEST_WHEEL, _OLDEST_WHEEL - 1, -1):
        # By default, pip asks for the ABI of its own interpreter, which may be free-threaded.
        versioned = [*command, f"--python-version=3.{minor}", "--implementation=cp", f"--abi=cp3{minor}"]
        done = subprocess.run(versioned, stderr=subprocess.PIPE, text=True, errors="replace", check=False)
        if done.returncode == 0:
            print(" ".join(versioned))
            return
        if "No matching distribution found" not in done.stderr:
            break
    sys.stderr.write(done.stderr)
    raise LaunchError(f"--install-bindings: pip failed with exit code {done.returncode}")


def _find_pip() -> list[str]:
    """The command that runs pip, which uv's environments lack. `uv pip` cannot ask for another ABI."""
    if find_spec("pip") is not None:
        return [sys.executable, "-m", "pip"]
    # Python comes with a wheel of pip for new environments, and pip can run from it.
    wheels = sysconfig.get_config_var("WHEEL_PKG_DIR") or f"{sysconfig.get_path('stdlib')}/ensurepip/_bundled"
    if found := glob.glob(f"{glob.escape(wheels)}/pip-*.whl"):
        return [sys.executable, f"{max(found)}/pip"]
    # Debian puts that wheel in a separate package.
    if (uv := shutil.which("uv")) is not None:
        return [uv, "tool", "run", f"--python={sys.executable}", "pip"]
    raise LaunchError(f"--install-bindings: {sys.executable} has no pip, and uv is not on PATH; install one of them")


def _keep_files_of_flux(directory: str) -> None:
    """Keep only the files of Flux: other files would hide the user's packages, which come later on the path."""
    # The bindings read the C headers to explain which functions they lack.
    for header in glob.glob(f"{glob.escape(directory)}/src/*.h"):
        shutil.move(header, f"{directory}/_flux/{os.path.basename(header)}")
    for name in os.listdir(directory):
        if not name.startswith(("flux", "_flux")):
            discard_tree(os.path.join(directory, name))
