"""Import our modules reliably in the middle of a test.

Most of our modules are imported on first use, when the test's patches are already in place. That causes two problems.
pytest's import hook, which rewrites the assertions of plugins, reads and writes files through the patched functions.
And pyfakefs and ``mock.patch.dict(sys.modules)`` afterwards remove every module that the test has imported; a second
import would create a second ``JobTimeout``, and a second list of running instances.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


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


_IN_PYTEST = "protocol system reactor client report simtime launcher traces fault_injection instance plugin".split()


def names_in_pytest() -> Iterator[str]:
    """The names of our modules that may run in pytest's process."""
    import pkgutil

    yield "pytest_flux.faults"
    (root,) = sys.modules["pytest_flux"].__path__
    for folder in _IN_PYTEST:
        for module in pkgutil.walk_packages([f"{root}/{folder}"], f"pytest_flux.{folder}."):
            # Hypothesis is optional, and slow to import.
            if module.name != "pytest_flux.fault_injection.strategies":
                yield module.name
