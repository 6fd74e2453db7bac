"""Flux instances for pytest: the `flux start` launcher, a pytest plugin and an embedded broker."""

# Every pytest run loads this file through pytest's import hook, which compiles it anew if the installation is
# read-only. So the public names are in _names.py.

import sys

if "pytest" in sys.modules:
    from importlib.machinery import PathFinder

    # pytest's import hook takes three times as long as a plain import. Bypass it until our own finder is installed.
    sys.meta_path.insert(0, PathFinder)
    try:
        import pytest_flux.system.safeguards as _safeguards  # noqa: F401 - must run before tests patch anything
    finally:
        sys.meta_path.remove(PathFinder)


def __getattr__(name: str) -> object:
    # Tools look for private attributes in all modules, and do not expect an import.
    if name.startswith("_") and name not in ("__all__", "__version__"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from pytest_flux._names import find_name

    return find_name(name)


def __dir__() -> list[str]:
    from pytest_flux._names import PLACES

    return sorted(PLACES)
