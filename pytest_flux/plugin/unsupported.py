"""The whole plugin on a platform that cannot run Flux, such as Windows: Flux tests skip, and all others run.

``pytest_flux/unsupported/`` replaces the names that do not need pytest.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from typing import Any

import pytest

from pytest_flux.plugin.settings import interface
from pytest_flux.unsupported import REASON
from pytest_flux.unsupported.placeholders import skip


def replace_plugin(namespace: dict[str, Any]) -> None:
    """Replace the hooks and fixtures in the plugin's namespace. Options and hook specifications remain."""
    for name in list(namespace):
        if name.startswith("pytest_") and name not in ("pytest_addoption", "pytest_addhooks"):
            del namespace[name]
    namespace.update({name: define(name=name) for name in namespace["__all__"]})
    namespace.update({name: hook for name, hook in globals().items() if name.startswith("pytest_")})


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


@pytest.hookimpl(tryfirst=True)
def pytest_exception_interact(
    node: pytest.Item | pytest.Collector, call: pytest.CallInfo[Any], report: pytest.CollectReport | pytest.TestReport
) -> None:
    """Skip a module that imports `flux`. Only this hook gets the exception of a collector."""
    if isinstance(report, pytest.CollectReport):
        _skip_without_bindings(node, call, report)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Skip a test that imports `flux`."""
    report = yield
    if report.failed and call.when != "teardown":
        _skip_without_bindings(item, call, report)
    return report


def _skip_without_bindings(
    node: pytest.Item | pytest.Collector, call: pytest.CallInfo[Any], report: pytest.CollectReport | pytest.TestReport
) -> None:
    """Turn a failed ``import flux`` into a skip, if the project relies on us for the bindings."""
    error = call.excinfo.value if call.excinfo else None
    if isinstance(report, pytest.CollectReport) and error is not None:
        # pytest wraps the ImportError of a test module or conftest.
        error = error.__cause__ or error
    if not isinstance(error, ModuleNotFoundError) or error.name != "flux":
        return
    config = node.config
    if config.getoption("flux_bindings") or config.getini("flux_bindings") or "pytest_flux.bindings" in sys.modules:
        report.outcome = "skipped"
        report.longrepr = (str(node.path), 1, f"Skipped: {REASON}")


def define(*_: object, autouse: bool = False, name: str | None = None, **_settings: object) -> Callable[..., None]:
    """Replaces ``pytest_flux.flux_instance()``."""

    def provide(*_: object) -> None:
        """A Flux instance. Not available on this platform."""
        skip()

    decorate: Any = pytest.fixture(scope="session", autouse=autouse, name=name)
    fixture: Callable[..., None] = decorate(staticmethod(provide))
    return fixture


def mark(*arguments: object, **keywords: object) -> pytest.MarkDecorator:
    """Replaces ``pytest_flux.mark()``."""
    return pytest.mark.flux.with_args(*arguments, **keywords)
