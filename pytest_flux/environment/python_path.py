"""Put the replacement for Flux's C module on PYTHONPATH.

Programs of an instance run ``import flux``. The Python files of `flux` come from the package ``flux-python`` on PyPI,
wherever it is installed. This package adds one directory with the module ``_flux`` (see :mod:`pytest_flux.bindings`).
We add this directory to PYTHONPATH, as ``flux env`` of an installed Flux does: the effect ends with the instance. A
``.pth`` file would affect every start of that Python, with or without Flux. A package `_flux` in site-packages would
conflict with the `_flux` in the wheel of ``flux-python``.

The directory must come first on the path: otherwise Python would find the `_flux` of the wheel. Our `_flux` does not
hide an installed Flux (see ``bindings_choice.py``). It must contain nothing else, because it comes before everything
that users have installed.

A program may run in a Python that has no `flux`, such as a tool's own environment. So if we have the Python files,
``LIBRARIES`` tells where, and a second directory on PYTHONPATH has a ``sitecustomize`` that uses them as a last
resort.

``flux-start --install-bindings`` puts the files in the user's data directory, where every Python of that user finds
them. The Python that runs the command also gets a copy on its own path, so that it does not depend on HOME. Both are
used only if the environment has no `flux` of its own.

Launcher, brokers and commands import this module, so it must be cheap to import.
"""

from __future__ import annotations

import sys

from pytest_flux.environment import child_environment
from pytest_flux.protocol.release_policy import PYPI_DEFAULT
from pytest_flux.system.package import PACKAGE
from pytest_flux.system.unpatched import open, os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, MutableMapping

FLUX_PYTHON = f"{PYPI_DEFAULT.since}.0"
"""The version of `flux-python` that ``flux-start --install-bindings`` installs by default."""

DEPENDENCIES = {"yaml": "pyyaml", "ply": "ply"}
"""The packages that the Python files import, with their distributions."""

LIBRARIES = "PYTEST_FLUX_LIBRARIES"
"""The variable that lists our directories with `flux` and its dependencies."""

_FILES = "pytest-flux/flux-python-"

NO_FLUX = 69
"""Exit code of the program that loads Python modules if ``import flux`` fails: EX_UNAVAILABLE of sysexits.h."""

REPLACEMENT = f"{PACKAGE}/embedded/bindings/path"
"""The directory that contains our ``_flux``."""

FALLBACK = os.path.join(os.path.dirname(REPLACEMENT), "fallback")
"""The directory with the ``sitecustomize`` that looks for `flux` in ``LIBRARIES``."""


def files_of(version: str) -> str:
    """The place of the downloaded files of a release, in the user's data directory or in site-packages."""
    return _FILES + version


def data_home(environ: Mapping[str, str]) -> str:
    """The user's data directory."""
    return environ.get("XDG_DATA_HOME") or f"{environ.get('HOME') or os.path.expanduser('~')}/.local/share"


def version_file(environ: Mapping[str, str]) -> str:
    """The file with the release that ``--install-bindings`` has installed last."""
    return os.path.join(data_home(environ), "pytest-flux/flux-python.version")


def installed_files(environ: Mapping[str, str]) -> str:
    """The directory in the user's data directory with the release of `flux-python` that is in use."""
    try:
        with open(version_file(environ), "rb") as file:
            version = os.fsdecode(file.read().strip())
    except OSError:
        version = FLUX_PYTHON
    return os.path.join(data_home(environ), files_of(version))


def version_in(place: str) -> str:
    """The release in an entry of a search path that names files of ``--install-bindings``; otherwise empty."""
    _, found, version = str(place).rpartition(f"/{_FILES}")
    return version if found and "/" not in version else ""


def has_package(directory: str) -> bool:
    """Whether a directory contains `flux`. ``pip uninstall flux-python`` leaves the directory with the C headers."""
    return os.path.isfile(f"{directory}/flux/__init__.py")


def own_package() -> str | None:
    """The directory of the package `flux` that this Python has without ``--install-bindings``, or None."""
    packages = (f"{place}/flux" for place in sys.path if place and not version_in(place))
    return next((package for package in packages if os.path.isfile(f"{package}/core/handle.py")), None)


def find_library(environ: Mapping[str, str]) -> str | None:
    """The directory that contains the package `flux` for a program with this environment, if there is one."""
    if package := own_package():
        return os.path.dirname(package)
    return next(filter(has_package, _other_libraries(environ)), None)


def _other_libraries(environ: Mapping[str, str]) -> Iterator[str]:
    yield from filter(version_in, sys.path)
    # Tests change HOME and XDG_DATA_HOME, so also use the values that pytest has started with.
    snapshot = getattr(sys.modules.get("pytest_flux._safeguards"), "SNAPSHOT", None)
    for each in (environ, os.environ, *([snapshot.environ] if snapshot else [])):
        yield from child_environment.entries(each, LIBRARIES)[:1]
        yield installed_files(each)


def find_files(environ: Mapping[str, str]) -> str | None:
    """The files of ``--install-bindings``, if this Python is to use them."""
    library = find_library(environ)
    return library if library and version_in(library) else None


def directories(environ: Mapping[str, str]) -> list[str]:
    """The directories that must be on this process's ``sys.path`` to import `flux`, in order."""
    files = find_files(environ)
    return [REPLACEMENT, files] if files else [REPLACEMENT]


def add_bindings(environ: MutableMapping[str, str]) -> None:
    """Let the programs of an instance import `flux`, in any Python."""
    library = find_library(environ)
    if library is None:
        child_environment.contribute(environ, "bindings", REPLACEMENT)
        return
    child_environment.contribute(environ, "bindings", REPLACEMENT, FALLBACK)
    packages = [place for place in sys.path if str(place).endswith("-packages")]
    places = [library, *packages, *child_environment.entries(environ, LIBRARIES)]
    environ[LIBRARIES] = os.pathsep.join(dict.fromkeys(map(str, places)))


def remove_bindings(environ: MutableMapping[str, str]) -> None:
    """Undo :func:`add_bindings`."""
    ours = filter(_is_of_bindings, child_environment.entries(environ, "PYTHONPATH"))
    child_environment.withdraw(environ, "bindings", *ours)
    environ.pop(LIBRARIES, None)


def _is_of_bindings(place: str) -> bool:
    return child_environment.is_in_any_installation(place, REPLACEMENT, FALLBACK)


def prefer_installed() -> None:
    """Move PYTHONPATH and the current directory to the end of ``sys.path``.

    Our programs call this before their other imports. A project may have its own ``resource.py`` or ``signal.py`` in
    these directories, which our programs must not import. Jobs get PYTHONPATH unchanged.
    """
    try:
        here = os.getcwd()
    except OSError:
        # The directory was removed, so nothing can be imported from it.
        here = os.sep
    users = {os.path.normpath(os.path.join(here, place)) for place in ("", *_others(os.environ))}
    sys.path.sort(key=lambda place: not place or place in users)


def _others(environ: Mapping[str, str]) -> list[str]:
    places = child_environment.entries(environ, "PYTHONPATH")
    return [place for place in places if not _is_of_bindings(place)]
