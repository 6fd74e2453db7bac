"""Flux instances for pytest: the `flux start` launcher, a pytest plugin and an embedded broker.

PYTEST_DONT_REWRITE
"""

# Every pytest run loads this file through pytest's import hook, which is slow. So the public names are in _names.py.

import sys

_SAFEGUARDS = "pytest_flux._safeguards"

if "pytest" in sys.modules and _SAFEGUARDS not in sys.modules:
    from importlib.machinery import SourceFileLoader

    # This module must run before tests patch anything. An import statement would use pytest's hook again.
    _safeguards = sys.modules[_SAFEGUARDS] = type(sys)(_SAFEGUARDS)
    SourceFileLoader(_SAFEGUARDS, f"{__path__[0]}/_safeguards.py").exec_module(_safeguards)


def __getattr__(name: str) -> object:
    # Tools look for private attributes in all modules, and do not expect an import.
    if name.startswith("_") and name not in ("__all__", "__version__"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from pytest_flux._names import find_name

    return find_name(name)


def __dir__() -> list[str]:
    from pytest_flux._names import PLACES

    return sorted(PLACES)
