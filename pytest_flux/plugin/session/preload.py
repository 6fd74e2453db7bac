"""Import our modules before the first test, if the user's project has modules with names of the standard library.

If our modules were imported later, they would get the project's modules instead of the standard ones.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress

from pytest_flux.system.shadowing import without_users

# All folders but `embedded`, most of which runs only in brokers and commands.
_FOLDERS = "plugin instance launcher clock client sandbox storage findings environment system protocol".split()
_OF_EMBEDDED = ("embedded.pedantic", "reactor", "embedded.traces")


def import_ours(shadowed: set[str]) -> None:
    """Import our modules, with the project's modules ``shadowed`` out of the way."""
    without_users(shadowed, _import_all)


def _import_all() -> None:
    for name in _names_in_pytest():
        # Python can be built without ctypes or sqlite3. The code that needs such a module reports the error.
        with suppress(ImportError):
            __import__(name)


def _names_in_pytest() -> Iterator[str]:
    """The names of our modules that may run in pytest's process."""
    import pkgutil

    yield from ("pytest_flux._names", "pytest_flux.faults", "pytest_flux.embedded.postmortem")
    (root,) = sys.modules["pytest_flux"].__path__
    for folder in (*_FOLDERS, *_OF_EMBEDDED):
        for module in pkgutil.walk_packages([f"{root}/{folder.replace('.', '/')}"], f"pytest_flux.{folder}."):
            # Hypothesis is optional, and slow to import.
            if module.name != "pytest_flux.instance.fault_injection.strategies":
                yield module.name
