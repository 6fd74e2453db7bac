"""Put the replacement for Flux's C module on PYTHONPATH.

Programs of an instance run ``import flux``. The Python files of `flux` come from the package ``flux-python`` on PyPI,
wherever it is installed. This package adds one directory with the module ``_flux`` (see :mod:`pytest_flux.bindings`).
We add this directory to PYTHONPATH, as ``flux env`` of an installed Flux does: the effect ends with the instance. A
``.pth`` file would affect every start of that Python, with or without Flux. A package `_flux` in site-packages would
conflict with the `_flux` in the wheel of ``flux-python``.

The directory must come first on the path: otherwise Python would find the `_flux` of the wheel. Our `_flux` does not
hide an installed Flux (see ``bindings_choice.py``). These directories must contain nothing but `_flux`, and `flux`
for platforms without a wheel, because they come before everything that users have installed.

``flux-start --install-bindings`` puts these files in the user's data directory, where every Python of that user finds
them. The Python that runs the command also gets a copy on its own path, so that it does not depend on HOME.

Launcher, brokers and commands import this module, so it must be cheap to import.
"""

from __future__ import annotations

import sys

from pytest_flux.environment import child_environment
from pytest_flux.protocol.release import FOLLOWED
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping

FLUX_PYTHON = FOLLOWED
"""The version of `flux-python` that ``flux-start --install-bindings`` installs."""

FILES = f"pytest-flux/flux-python-{FLUX_PYTHON}"
"""The place of those files, in the user's data directory or in site-packages."""

NO_FLUX = 69
"""Exit code of the program that loads Python modules if ``import flux`` fails: EX_UNAVAILABLE of sysexits.h."""

STAND_IN = os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "embedded", "bindings", "path")
"""The directory that contains our ``_flux``."""


def installed_files(environ: Mapping[str, str]) -> str:
    """The directory that ``flux-start --install-bindings`` fills with the Python files of `flux-python`."""
    data = environ.get("XDG_DATA_HOME") or f"{environ.get('HOME') or os.path.expanduser('~')}/.local/share"
    return os.path.join(data, FILES)


def holds_files(place: str) -> bool:
    """Whether an entry of a search path names the files of ``--install-bindings``."""
    return str(place).endswith(f"/{FILES}")


def has_package(directory: str) -> bool:
    """Whether a directory contains `flux`. ``pip uninstall flux-python`` leaves the directory with the C headers."""
    return os.path.isfile(f"{directory}/flux/__init__.py")


def find_files(environ: Mapping[str, str]) -> str | None:
    """The files of ``--install-bindings``, if there are any, for a program with this environment."""
    # Tests change HOME and XDG_DATA_HOME, so also use the values that pytest has started with.
    snapshot = getattr(sys.modules.get("pytest_flux._safeguards"), "SNAPSHOT", None)
    places = list(sys.path)
    for each in (environ, os.environ, *([snapshot.environ] if snapshot else [])):
        places += [*child_environment.entries(each, "PYTHONPATH"), installed_files(each)]
    return next(filter(has_package, filter(holds_files, dict.fromkeys(places))), None)


def directories(environ: Mapping[str, str]) -> list[str]:
    """The directories that must be on PYTHONPATH to import `flux`, in order."""
    files = find_files(environ)
    return [STAND_IN, files] if files else [STAND_IN]


def add_bindings(environ: MutableMapping[str, str]) -> None:
    """Let the programs of an embedded instance import `flux`."""
    child_environment.contribute(environ, "bindings", *directories(environ))


def remove_bindings(environ: MutableMapping[str, str]) -> None:
    """Undo :func:`add_bindings`."""
    ours = filter(_is_of_bindings, child_environment.entries(environ, "PYTHONPATH"))
    child_environment.withdraw(environ, "bindings", *ours)


def _is_of_bindings(place: str) -> bool:
    return child_environment.is_in_any_installation(place, STAND_IN) or holds_files(place)


def own_package() -> str | None:
    """The directory of the package `flux` that this Python has without ``--install-bindings``, or None."""
    packages = (f"{place}/flux" for place in sys.path if place and not holds_files(place))
    return next((package for package in packages if os.path.isfile(f"{package}/core/handle.py")), None)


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
