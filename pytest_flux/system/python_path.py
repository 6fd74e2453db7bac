"""Put the replacement for Flux's C module on PYTHONPATH, for embedded instances only.

Programs of an instance run ``import flux``. The Python files of `flux` come from the package ``flux-python`` on PyPI,
wherever it is installed. This package adds one directory with the module ``_flux`` (see :mod:`pytest_flux.bindings`).
We add this directory to PYTHONPATH, as ``flux env`` of an installed Flux does: the effect ends with the instance. A
``.pth`` file would affect every start of that Python, with or without Flux. A package `_flux` in site-packages would
conflict with the `_flux` in the wheel of ``flux-python``.

The directory must come first on the path: otherwise Python would find the `_flux` of the wheel. Our `_flux` does not
hide an installed Flux: the `flux` command of an installed Flux puts its own directory first, and if the C module next
to the Python files can be loaded, our `_flux` loads it instead. What must stay true: these directories contain
nothing but `_flux`, and `flux` for platforms without a wheel, because they come before everything that users have
installed.

Launcher, brokers and commands import this module, so it must be cheap to import.
"""

from __future__ import annotations

import sys

from pytest_flux.protocol.release import FOLLOWED
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from types import ModuleType
    from typing import TypeVar

    _T = TypeVar("_T")

FLUX_PYTHON = FOLLOWED
"""The version of `flux-python` that ``flux-start --install-bindings`` installs."""

NO_FLUX = 69
"""Exit code of the program that loads Python modules if ``import flux`` fails: EX_UNAVAILABLE of sysexits.h."""


def stand_in() -> str:
    """The directory that contains our ``_flux``."""
    package = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    return os.path.join(package, "embedded", "bindings", "path")


def installed_files(environ: Mapping[str, str]) -> str:
    """The directory that ``flux-start --install-bindings`` fills with the Python files of `flux-python`."""
    data = environ.get("XDG_DATA_HOME") or os.path.join(os.path.expanduser("~"), ".local", "share")
    return os.path.join(data, "pytest-flux", f"flux-python-{FLUX_PYTHON}")


def directories(environ: Mapping[str, str]) -> list[str]:
    """The directories that must be on PYTHONPATH to import `flux`, in order."""
    files = installed_files(environ)
    return [stand_in(), files] if os.path.isdir(files) else [stand_in()]


def with_stand_in(environ: Mapping[str, str]) -> str:
    """The value of PYTHONPATH with our directories on it."""
    return os.pathsep.join([*directories(environ), *_others(environ)])


def without_stand_in(environ: Mapping[str, str]) -> str | None:
    """The value of PYTHONPATH without our directories; None if nothing else was on it."""
    return os.pathsep.join(_others(environ)) or None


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


def import_standard(name: str) -> ModuleType:
    """Import a module of the standard library, even if the user's project has another module of that name.

    Later imports by the user's code still find the user's module.
    """
    return _without_users({name}, lambda: __import__(name))


def import_unshadowed(names: Iterable[str]) -> None:
    """Import modules of ours now, if the user's project has modules with names of the standard library.

    If our modules were imported later, they would get the project's modules instead of the standard ones. If the
    project has no such modules, nothing is imported, because most runs need few of our modules.
    """
    shadowed = _shadowed()
    if shadowed:
        _without_users(shadowed, lambda: [__import__(name) for name in names])


def _shadowed() -> set[str]:
    """Names of the standard library that Python would import from PYTHONPATH or the current directory."""
    library, found = os.path.dirname(os.__file__), set()
    # Many projects have a package `test`. It hides only Python's own tests, which we do not import.
    standard = sys.stdlib_module_names - {"test"}
    for place in sys.path[: sys.path.index(library)] if library in sys.path else ():
        try:
            entries = os.listdir(place or os.curdir)
        except OSError:
            # This place is no directory: it may be the zip file of the standard library.
            continue
        for entry in entries:
            name = entry.removesuffix(".py")
            if name in standard and (name != entry or os.path.isfile(os.path.join(place, name, "__init__.py"))):
                found.add(name)
    return found


def _without_users(names: Iterable[str], load: Callable[[], _T]) -> _T:
    """Call ``load``. During this call, imports of ``names`` find the standard library, not the user's modules."""
    library = os.path.dirname(os.__file__)
    hidden = {}
    for name in names:
        loaded = sys.modules.get(name)
        if loaded is None or not (getattr(loaded, "__file__", None) or library).startswith(library):
            hidden[name] = loaded
    path = list(sys.path)
    for name in hidden:
        sys.modules.pop(name, None)
    sys.path[:0] = [library, os.path.join(library, "lib-dynload")]
    try:
        return load()
    finally:
        sys.path[:] = path
        for name, loaded in hidden.items():
            sys.modules.pop(name, None)
            if loaded is not None:
                sys.modules[name] = loaded


def _others(environ: Mapping[str, str]) -> list[str]:
    value, ours = environ.get("PYTHONPATH"), (stand_in(), installed_files(environ))
    return [place for place in value.split(os.pathsep) if place not in ours] if value else []
