"""The whole plugin on a platform that cannot run Flux, such as Windows: Flux tests skip, and all others run.

Most of our modules cannot even be imported there. But a conftest that uses our names must still load, so those names
are placeholders, which skip when they are called.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any, NoReturn

import pytest

from pytest_flux.plugin.settings import interface

REASON = f"Flux needs Linux, and this platform is {sys.platform}"


def replace_plugin(namespace: dict[str, Any]) -> None:
    """Replace the hooks and fixtures in the plugin's namespace. Options and hook specifications remain."""
    for name in list(namespace):
        if name.startswith("pytest_") and name not in ("pytest_addoption", "pytest_addhooks"):
            del namespace[name]
    namespace.update({name: _define(name=name) for name in namespace["__all__"]})
    namespace.update({hook.__name__: hook for hook in (pytest_cmdline_main, pytest_configure, pytest_report_header)})
    package = vars(sys.modules["pytest_flux"])
    package.update({name: _find_placeholder(name) for name in sys.modules["pytest_flux"].__all__})
    for name, find in (("faults", _find_fault), ("bindings", _find_placeholder)):
        module = sys.modules[f"pytest_flux.{name}"] = ModuleType(f"pytest_flux.{name}")
        vars(module)["__getattr__"] = find
        package[name] = module


def pytest_cmdline_main(config: pytest.Config) -> None:
    """Reject the options that act without a Flux test."""
    for option in ("--flux-sweep", "--flux-show-config", "--flux-workers"):
        if config.getoption(option):
            raise pytest.UsageError(f"{option}: {REASON}")


def pytest_configure(config: pytest.Config) -> None:
    """Add the markers."""
    config.addinivalue_line("markers", interface.MARKER)
    config.addinivalue_line("markers", interface.FAULTS_MARKER)


def pytest_report_header() -> str:
    """Say why Flux tests will skip."""
    return f"flux: not available ({REASON})"


@functools.cache
def _find_placeholder(name: str) -> object:
    """The replacement for a public name. Most are classes, which also work in annotations and ``except`` clauses."""
    if name.startswith("_"):
        raise AttributeError(name)
    if name == "flux_instance":
        return _define
    if name == "mark":
        return pytest.mark.flux
    return type(name, (Exception,), {"__init__": _ignore if name == "Settings" else _skip})


def _find_fault(name: str) -> object:
    if name == "__all__":
        _skip()
    # Markers create faults while their module is imported, and that module may have other tests.
    return _ignore if name.islower() and not name.startswith(("_", "bad_day")) else _find_placeholder(name)


def _define(*_: object, autouse: bool = False, name: str | None = None, **_settings: object) -> Callable[..., None]:
    def provide(*_: object) -> None:
        """A Flux instance. Not available on this platform."""
        _skip()

    decorate: Any = pytest.fixture(scope="session", autouse=autouse, name=name)
    fixture: Callable[..., None] = decorate(staticmethod(provide))
    return fixture


def _skip(*_arguments: object, **_keywords: object) -> NoReturn:
    __tracebackhide__ = True
    pytest.skip(REASON, allow_module_level=True)


def _ignore(*_arguments: object, **_keywords: object) -> None:
    pass
