"""Safeguards against the patches of tests. Importing this module installs them, so only do that inside pytest.

The contents of some standard modules are saved, so that ``unpatched.py`` can build its copies when it is first used.

Most of our modules are imported on first use, when the test's patches are already in place. That causes two problems.
pytest's import hook, which rewrites the assertions of plugins, reads and writes files through the patched functions.
And pyfakefs and ``mock.patch.dict(sys.modules)`` afterwards remove every module that the test has imported; a second
import would create a second ``JobTimeout``, and a second list of running instances. So our modules
have their own finder.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import os  # noqa: TID251 - only used before tests run
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType

IS_SUPPORTED: bool = sys.modules["pytest_flux"]._IS_SUPPORTED
"""False on platforms without the Unix modules that we need. See ``system/unsupported/``."""

_LIBRARY = os.__file__.rpartition("/")[0]
_EXPORTED_BY_UNPATCHED = "_thread fcntl os select shutil signal subprocess tempfile time".split()
_USED_BY_THOSE = "builtins genericpath io posixpath".split()


class Snapshot:
    """The environment and the contents of the standard modules at one moment. That is much cheaper than copies."""

    def __init__(self) -> None:
        self.originals = {name: _standard_module(name) for name in _EXPORTED_BY_UNPATCHED + _USED_BY_THOSE}
        # gevent may have run before pytest loaded its plugins. It remembers what it replaced.
        before_gevent = getattr(sys.modules.get("gevent.monkey"), "saved", {})
        self.contents = {name: vars(each) | before_gevent.get(name, {}) for name, each in self.originals.items()}
        self.popen = dict(vars(self.contents["subprocess"]["Popen"]))
        self.environ = dict(os.environ)


def _standard_module(name: str) -> ModuleType:
    """Like ``shadowing.import_standard``, which is rarely needed because pytest has imported these modules."""
    module = sys.modules.get(name)
    if module is not None and (getattr(module, "__file__", None) or _LIBRARY).startswith(_LIBRARY):
        return module
    from pytest_flux.system.shadowing import import_standard

    return import_standard(name)


class OwnModules:
    """A finder and loader that executes each of our modules once, and bypasses pytest's import hook."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Return a spec if ``name`` is one of our modules."""
        if not name.startswith("pytest_flux."):
            return None
        if target is None and _imported_before(name) is not None:
            return ModuleSpec(name, self)  # type: ignore[arg-type]
        return PathFinder.find_spec(name, path)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a placeholder."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the placeholder. The import system returns whatever ``sys.modules`` holds afterwards."""
        sys.modules[module.__name__] = _imported_before(module.__name__) or module


def _imported_before(name: str) -> ModuleType | None:
    """Return a module that was removed from ``sys.modules``. Its package still refers to it."""
    package, _, child = name.rpartition(".")
    module = vars(sys.modules[package]).get(child)
    return module if isinstance(module, ModuleType) and module.__name__ == name else None


def shadowed_names() -> set[str]:
    """Names of the standard library that Python would import from PYTHONPATH or the current directory."""
    if _LIBRARY not in sys.path:
        return set()
    found = set()
    for place in sys.path[: sys.path.index(_LIBRARY)]:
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


if IS_SUPPORTED:
    sys.meta_path.insert(0, OwnModules())
    SNAPSHOT = Snapshot()
