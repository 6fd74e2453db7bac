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

# This module may be imported while a test has patched os.path.
_LIBRARY = os.__file__.rpartition("/")[0]


def import_standard(name: str) -> ModuleType:
    """Import a module of the standard library, even if the user's project has another module of that name.

    Later imports by the user's code still find the user's module.
    """
    return sys.modules[name] if _is_loaded_from_library(name) else without_users({name}, lambda: __import__(name))


def without_users(names: Iterable[str], load: Callable[[], _T]) -> _T:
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
