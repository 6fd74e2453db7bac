"""``import flux`` without libflux: a replacement, in pure Python, for the C module of PyPI's ``flux-python``.

The wheel `flux-python` has the Python files of Flux's bindings, and a C module ``_flux``, which needs libflux. Users
still import the Python files. But :func:`directory` names a directory with another ``_flux``, which communicates with
brokers through :mod:`pytest_flux.client`. Put this directory on PYTHONPATH, before the wheel.

The C API that the files use is small (about 110 functions), documented in section 3 of flux-core's manual, and
stable, whereas the files have a hundred modules that change with each release. They are also LGPL, so we never change
or ship them. Where the C module can be loaded too, ``environment/bindings_choice.py`` decides between the two.
"""

from __future__ import annotations

import contextlib
import functools
import re
import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from importlib import import_module, util
from types import ModuleType

from pytest_flux.environment import bindings_choice, child_environment, login_node, python_path
from pytest_flux.environment.bindings_remedy import install_command
from pytest_flux.protocol.release import FOLLOWED, parse_release
from pytest_flux.system.unpatched import _thread, os

__all__ = ["NewerFluxPythonWarning", "check", "directory", "enable"]

FLUX_PYTHON = FOLLOWED.rpartition(".")[0]
"""The newest release of `flux-python` with which this replacement was tested."""

OLDEST = bindings_choice.OLDEST
"""The oldest release of `flux-python` whose Python files work with this replacement."""

_held_places: list[str] = []
"""The directories that :func:`importable` has added to ``sys.path``, once for each block that still needs them."""
_path_lock = _thread.RLock()


class NewerFluxPythonWarning(UserWarning):
    """The installed `flux-python` is newer than the releases that we have tested. It may work."""


def directory() -> str:
    """The directory with the replacement for ``_flux``, for PYTHONPATH."""
    return python_path.REPLACEMENT


def installed_directories(environ: Mapping[str, str]) -> list[str]:
    """The directory with an installed Flux's bindings, if this Python can use them. ``environ`` is its instance's.

    Flux links its bindings into a directory next to its modules, so that they need not be on Python's own path.
    """
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    for modules in filter(None, environ.get("FLUX_MODULE_PATH", "").split(":")):
        place = os.path.join(os.path.dirname(modules), name)
        if os.path.isdir(os.path.join(place, "_flux")) and all(map(util.find_spec, ("cffi", "yaml"))):
            return [place]
    return []


@contextlib.contextmanager
def importable(environ: Mapping[str, str]) -> Iterator[list[str]]:
    """Let this process import `flux` for the instance that ``environ`` belongs to. Yield the directories for that."""
    with contextlib.ExitStack() as stack:
        adviser = functools.partial(bindings_choice.is_simulated, environ)
        bindings_choice.advisers.append(adviser)
        stack.callback(bindings_choice.advisers.remove, adviser)
        places = _directories_for(environ)
        stack.callback(_release_path, _extend_path(places))
        if bindings_choice.loaded_c_version() is not None:
            from pytest_flux.embedded.bindings.process_list import hide_new_fields

            # A test module may have imported `flux` before our `_flux` was on the path.
            stack.callback(hide_new_fields().undo)
        if login_node.is_blocked(environ):
            from pytest_flux.clock.patching.c_bindings import CONNECTING, refusing

            stack.enter_context(refusing(CONNECTING, "connect as a guest", lambda: login_node.is_blocked(os.environ)))
        yield places


def _directories_for(environ: Mapping[str, str]) -> list[str]:
    installed = installed_directories(environ)
    # Prefer the wheel's Python files for the replacement, because the installed ones may be too old for it.
    if installed and "flux" not in sys.modules and not (_installed_version() and bindings_choice.wants_replacement()):
        return [directory(), *installed]
    return python_path.directories(environ) if directory() in child_environment.entries(environ, "PYTHONPATH") else []


def _extend_path(places: Sequence[str]) -> list[str]:
    """Put the missing ``places`` on ``sys.path``. Return those that must be released."""
    with _path_lock:
        added = [place for place in places if place not in sys.path]
        # Our `_flux` makes the choice, so it must be found first.
        index = sys.path.index(directory()) + 1 if directory() in sys.path else 0
        sys.path[index:index] = added
        if added:
            forget_failed_import()
        held = [place for place in places if place in added or place in _held_places]
        _held_places.extend(held)
    return held


def _release_path(places: Sequence[str]) -> None:
    with _path_lock:
        for place in places:
            _held_places.remove(place)
        sys.path[:] = [place for place in sys.path if place not in places or place in _held_places]


def import_flux(places: Sequence[str]) -> ModuleType:
    """Import `flux` from an instance's directories, or else on top of our ``_flux``. Raises ImportError."""
    if "flux" not in sys.modules:
        if list(places) != python_path.directories(os.environ):
            sys.path[:0] = [place for place in places if place not in sys.path]
            forget_failed_import()
            with contextlib.suppress(ImportError):
                return import_module("flux")
        _put_first_on_path()
    return import_module("flux")


def open_handle(flux: ModuleType, uri: str) -> object:
    """Return ``flux.Flux(uri)``. Raises WrongBindingsError if neither the module nor the handle is Flux's."""
    handle = flux.Flux(uri) if hasattr(flux, "Flux") else None
    # A mock invents attributes on demand, so do not use getattr().
    core = getattr(flux, "__dict__", {}).get("core")
    is_real_module = isinstance(getattr(core, "__dict__", {}).get("__file__"), str)
    # A spy in place of the module passes the call on to the real one.
    if not is_real_module and all(each.__module__ != "flux.core.handle" for each in type(handle).__mro__):
        from pytest_flux.clock.patching.c_bindings import WrongBindingsError

        raise WrongBindingsError(
            f"sys.modules['flux'] is {flux!r}, not Flux's Python bindings, so a handle would not reach the instance; "
            "if another test file installs this mock, limit it to that file's tests with "
            "monkeypatch.setitem(sys.modules, 'flux', ...)"
        )
    return handle


def check() -> str:
    """Check the version of the installed `flux-python`, and return it.

    If `flux-python` is too old or missing, raises ImportError, which says what to install. If it is newer than this
    package, warns with :class:`NewerFluxPythonWarning`.
    """
    need = f"pytest-flux needs flux-python {OLDEST} or newer for `import flux`"
    version = _installed_version()
    if version is None:
        raise ImportError(f"flux-python is not installed; {need}: {install_command()}")
    if parse_release(version) < parse_release(OLDEST):
        raise ImportError(f"flux-python {version} is installed; {need}: pip install 'flux-python>={OLDEST}'")
    if parse_release(version)[:2] > parse_release(FLUX_PYTHON)[:2]:
        _warn_of(version)
    return version


def _installed_version() -> str | None:
    """Return the version of `flux-python`, or None if it is not installed."""
    if version := _version_on_path():
        return version
    files = python_path.find_files(os.environ)
    return python_path.version_in(files) if files and files not in sys.path else None


def _version_on_path() -> str | None:
    if not isinstance(sys.modules["os"], type(sys)):
        # pyfakefs is active, so importlib.metadata would search an empty file system.
        names = (name for place in sys.path if os.path.isdir(place) for name in os.listdir(place))
        matches = (re.fullmatch(r"flux_python-(.+)\.dist-info", name) for name in names)
        return next((match[1] for match in matches if match), None)
    from importlib import metadata

    try:
        return metadata.version("flux-python")
    except metadata.PackageNotFoundError:
        return None


@functools.cache
def _warn_of(version: str) -> None:
    """Warn once that a release is newer than those that we know.

    Even with ``-W error``, this warning does not become an error: nothing is wrong until a program calls a new C
    function, and that call fails with the function's name and the version.
    """
    message = (
        f"flux-python {version} is newer than pytest-flux, which follows {FLUX_PYTHON}. Calling a newer C function "
        "raises NotImplementedError. To avoid that, upgrade pytest-flux"
    )
    with contextlib.suppress(NewerFluxPythonWarning):
        warnings.warn(message, NewerFluxPythonWarning, stacklevel=3)


def enable() -> None:
    """Put the replacement for ``_flux`` on the path of this Python, so that ``import flux`` works.

    The path is not restored later.

    If Flux's C module can be loaded, ``import flux`` still uses it unless the process needs the replacement. Raises
    ImportError, as :func:`check` does, and leaves the path unchanged in that case.
    """
    _put_first_on_path()
    with _path_lock:
        # Keep the directories that an open block of importable() would remove at its end.
        _held_places.extend([place for place in python_path.directories(os.environ) if place in _held_places])


def _put_first_on_path() -> None:
    before = list(sys.path)
    # Files that are already on the path keep their place, as the wheel does.
    ours = [place for place in python_path.directories(os.environ) if place == directory() or place not in before]
    sys.path[:] = [*ours, *(place for place in before if place not in ours)]
    try:
        if not _has_real_bindings():
            check()
    except ImportError:
        sys.path[:] = before
        raise
    forget_failed_import()


def _has_real_bindings() -> bool:
    """Whether `flux` belongs to an installation of Flux, not to the wheel. Only the wheel has package metadata."""
    try:
        spec = util.find_spec("flux")
    except ValueError:
        return False
    root = os.path.dirname(os.path.dirname(spec.origin)) if spec is not None and spec.origin else ""
    names = os.listdir(root) if root else []
    return "_flux" in names and not any(name.startswith("flux_python-") for name in names)


def forget_failed_import() -> None:
    """After a failed `import flux`, remove its traces: subpackages, and a `_flux` without its C module."""
    if "flux" not in sys.modules:
        for name in [name for name in sys.modules if name.partition(".")[0] in ("flux", "_flux")]:
            del sys.modules[name]
