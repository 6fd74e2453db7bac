"""The command that makes ``import flux`` work in this Python, for all messages about missing bindings."""

from __future__ import annotations

import sys

from pytest_flux.environment import python_path
from pytest_flux.system.unpatched import os

NEWEST_WHEEL = 14
"""The newest minor version of Python 3 for which PyPI has a wheel of flux-python. See also pyproject.toml."""


def install_command() -> str:
    """A shell command that installs the missing parts of the bindings."""
    if _has_wheel():
        return pip_command("'pytest-flux[bindings]'")
    lacking = lacking_dependencies()
    if not lacking:
        return "flux-start --install-bindings"
    if python_path.find_library(os.environ) is None:
        return f"flux-start --install-bindings && {pip_command(*lacking)}"
    return pip_command(*lacking)


def lacking_dependencies() -> list[str]:
    """The distributions that Flux's Python files need, and that this Python lacks."""
    return [distribution for name, distribution in python_path.DEPENDENCIES.items() if not _is_installed(name)]


def pip_command(*requirements: str) -> str:
    """The command that installs packages. The environments of uv have no pip."""
    installer = "pip" if _is_installed("pip") else "uv pip"
    return f"{installer} install {' '.join(requirements)}"


def _is_installed(package: str) -> bool:
    # find_spec() would see the mocks of a test.
    return any(os.path.isfile(f"{place}/{package}/__init__.py") for place in sys.path)


def _has_wheel() -> bool:
    is_free_threaded = "t" in sys.abiflags
    is_supported_platform = getattr(sys.implementation, "_multiarch", "") == "x86_64-linux-gnu"
    return sys.version_info.minor <= NEWEST_WHEEL and is_supported_platform and not is_free_threaded
