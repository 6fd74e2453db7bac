"""``flux-start --link`` and ``--install-bindings``: provide `flux` and ``import flux`` without flux-core."""

from __future__ import annotations

import glob
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from importlib.util import find_spec

from pytest_flux.environment import python_path
from pytest_flux.launcher.engine import installed_flux
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.file_locks import has_locks
from pytest_flux.system.unpatched import open, os, shutil, subprocess

REQUIREMENTS = os.path.join(os.path.dirname(__file__), "flux-python.txt")
_PLATFORM = "manylinux_2_17_x86_64"
# The range of minor versions of Python 3 for which flux-python has a pinned wheel.
_OLDEST, _NEWEST = 10, 14
# The modules that the Python files import, with their distributions.
_NEEDED = {"yaml": "pyyaml", "ply": "ply"}


def link(directory: str, target: str | None) -> None:
    """Write a `flux` command into ``directory``. It can start an instance, or use a running one.

    If FLUX_URI is not set, the `flux` command uses the instance that ``target`` names, as for ``--attach``. Raises
    LaunchError if the new file would hide an installed Flux, or replace a file that is not ours.
    """
    from pytest_flux.embedded.flux_script import (
        flux_script,
        is_flux_script,
        link_python_command,
        program_for,
        write_script,
    )

    path = os.path.join(directory, "flux")
    real = installed_flux(os.environ)
    if real is not None:
        raise LaunchError(f"--link={directory}: {path} would hide the installed Flux at {real}")
    uri = None
    if target is not None:
        uri = _uri_of(target)
    try:
        if os.path.lexists(path) and not is_flux_script(path):
            raise LaunchError(f"--link={directory}: {path} exists and was not created by --link; remove it first")
        os.makedirs(directory, exist_ok=True)
        write_script(path, flux_script(sys.executable, program_for("run_linked", uri)))
        link_python_command(directory)
    except OSError as error:
        raise LaunchError(f"--link={directory}: {error.filename or path}: {error.strerror}") from None
    places = [os.path.realpath(place) for place in os.environ.get("PATH", os.defpath).split(os.pathsep)]
    known = os.path.realpath(directory) in places
    print(f"{path}: " + ("it is on PATH" if known else f"put {os.path.abspath(directory)} on PATH"))


def _uri_of(target: str) -> str:
    from pytest_flux.launcher.attach import find_instance

    try:
        return find_instance(target)
    except (OSError, ValueError) as error:
        raise LaunchError(f"--attach={target}: {getattr(error, 'strerror', None) or error}") from None


def install_bindings() -> None:
    """Install the Python files of `flux-python` with pip, if there is no wheel for this platform or Python.

    The files come from a wheel for x86-64. They are the same for each Python, and our bindings need no other files.
    Raises LaunchError.
    """
    from filelock import FileLock

    directory = python_path.installed_files(os.environ)
    try:
        os.makedirs(os.path.dirname(directory), exist_ok=True)
        # Parallel CI jobs often share a home directory.
        with FileLock(f"{directory}.lock") if has_locks(os.path.dirname(directory)) else nullcontext():
            _install_once(directory)
            _add_to_this_python(directory)
    except OSError as error:
        raise LaunchError(f"--install-bindings: {error.filename or directory}: {error.strerror or error}") from None


def _install_once(directory: str) -> None:
    if python_path.has_package(directory):
        print(f"flux-python {python_path.FLUX_PYTHON} is already in {directory}; remove it to reinstall")
        return
    print(f"Installing the Python files of flux-python {python_path.FLUX_PYTHON} ({_PLATFORM}):", flush=True)
    with _new_directory(directory) as draft:
        _install_newest_wheel(draft)
        _keep_files_of_flux(draft)
    print(f"Installed in {directory}. Embedded instances and --flux-bindings will use this directory.")
    if lacking := [distribution for module, distribution in _NEEDED.items() if find_spec(module) is None]:
        installer = "pip" if find_spec("pip") else "uv pip"
        print(f"The bindings also need {' and '.join(lacking)}: {installer} install {' '.join(lacking)}")


def _add_to_this_python(directory: str) -> None:
    """Put a copy of the files at the end of this Python's path, unless it has other bindings.

    A copy also serves other users, as in a container image, and does not make them run code from our home directory.
    """
    if python_path.own_package() is not None:
        return
    packages = sysconfig.get_path("purelib")
    copy = f"{packages}/{python_path.FILES}"
    try:
        if not python_path.has_package(copy):
            with _new_directory(copy) as draft:
                shutil.copytree(directory, draft)
                _make_portable(draft)
        with open(f"{packages}/pytest-flux-bindings.pth", "w", encoding="ascii") as file:
            file.write(f"{python_path.FILES}\n")
    except OSError as error:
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


def _install_newest_wheel(directory: str) -> None:
    """Run pip for each version of Python, the newest first, until a wheel is installed. Raises LaunchError.

    Each run of pip finds only wheels for one version.
    """
    command = [*_find_pip(), "install", "--quiet", "--target", directory, "--platform", _PLATFORM]
    command += ["--only-binary=:all:", "--no-deps", "--no-compile", "--require-hashes", "-r", REQUIREMENTS]
    for minor in range(_NEWEST, _OLDEST - 1, -1):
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
