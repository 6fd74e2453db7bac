"""Import our modules before the first test, if the user's project has modules with names of the standard library.

If our modules were imported later, they would get the project's modules instead of the standard ones.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

from pytest_flux.system.shadowing import without_users

_IN_PYTEST = "protocol system client clock launcher instance plugin embedded.reactor embedded.traces".split()


def import_ours(shadowed: set[str]) -> None:
    """Import our modules, with the project's modules ``shadowed`` out of the way."""
    without_users(shadowed, lambda: [__import__(name) for name in _names_in_pytest()])


def _names_in_pytest() -> Iterator[str]:
    """The names of our modules that may run in pytest's process."""
    import pkgutil

    yield from ("pytest_flux._names", "pytest_flux.faults")
    (root,) = sys.modules["pytest_flux"].__path__
    for folder in _IN_PYTEST:
        for module in pkgutil.walk_packages([f"{root}/{folder.replace('.', '/')}"], f"pytest_flux.{folder}."):
            # Hypothesis is optional, and slow to import.
            if module.name != "pytest_flux.instance.fault_injection.strategies":
                yield module.name
