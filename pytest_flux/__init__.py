"""Flux instances for pytest: the `flux start` launcher, a pytest plugin and an embedded broker.

PYTEST_DONT_REWRITE
"""

import sys

if "pytest" in sys.modules:
    # This module must run before tests patch anything.
    from pytest_flux import _safeguards  # noqa: F401

# Save an MPI launcher's variables before a conftest or a test can set any. A `flux` command starts without the module
# os, and has no use for them.
if any(name.startswith(("PMI", "PALS", "I_MPI_PMI")) for name in getattr(sys.modules.get("os"), "environ", ())):
    from pytest_flux.environment import launcher_variables as _launcher_variables

    _launcher_variables.remember()


def __getattr__(name: str) -> object:
    # Tools look for private attributes in all modules, and do not expect an import.
    if name.startswith("_") and name not in ("__all__", "__version__"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from pytest_flux._names import find_name

    return find_name(name)


def __dir__() -> list[str]:
    from pytest_flux._names import PLACES

    return sorted(PLACES)
