"""Import the standard library even if the user's project has files of the same names, such as ``signal.py``."""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from types import ModuleType
    from typing import TypeVar

    _T = TypeVar("_T")

_LIBRARY = os.path.dirname(os.__file__)


def import_standard(name: str) -> ModuleType:
    """Import a module of the standard library, even if the user's project has another module of that name.

    Later imports by the user's code still find the user's module.
    """
    return sys.modules[name] if _is_loaded_from_library(name) else _without_users({name}, lambda: __import__(name))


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
    found = set()
    for place in sys.path[: sys.path.index(_LIBRARY)] if _LIBRARY in sys.path else ():
        place = place or os.curdir
        try:
            entries = os.listdir(place)
        except OSError:
            # This place is no directory: it may be the zip file of the standard library.
            continue
        for entry in entries:
            name = entry.removesuffix(".py")
            if name in sys.stdlib_module_names and (name != entry or os.path.isfile(f"{place}/{name}/__init__.py")):
                found.add(name)
    # Many projects have a package `test`. It hides only Python's own tests, which we do not import.
    return found - {"test"}


def _without_users(names: Iterable[str], load: Callable[[], _T]) -> _T:
    """Call ``load``. During this call, imports of ``names`` find the standard library, not the user's modules."""
    hidden = {name: sys.modules.get(name) for name in names if not _is_loaded_from_library(name)}
    path = list(sys.path)
    for name in hidden:
        sys.modules.pop(name, None)
    sys.path[:0] = [_LIBRARY, f"{_LIBRARY}/lib-dynload"]
    try:
        return load()
    finally:
        sys.path[:] = path
        for name, loaded in hidden.items():
            sys.modules.pop(name, None)
            if loaded is not None:
                sys.modules[name] = loaded


def _is_loaded_from_library(name: str) -> bool:
    loaded = sys.modules.get(name)
    return loaded is not None and (getattr(loaded, "__file__", None) or _LIBRARY).startswith(_LIBRARY)
