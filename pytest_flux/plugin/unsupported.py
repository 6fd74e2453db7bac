"""The whole plugin on a platform that cannot run Flux, such as Windows: Flux tests skip, and all others run.

``pytest_flux/system/unsupported/`` replaces the names that do not need pytest.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from typing import Any

import pytest

from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.settings import interface
from pytest_flux.system.unsupported import REASON
from pytest_flux.system.unsupported.placeholders import IN_TEST, skip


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


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Skip a module that imports `flux`, or a directory whose conftest does."""
    report = yield
    info = pytest_private.collection_error(report)
    # pytest wraps the ImportError in an exception of its own.
    if info is None or not _lacks_our_bindings(collector.config, info.value.__cause__ or info.value):
        return report
    return pytest.CollectReport(report.nodeid, "skipped", (str(collector.path), 1, f"Skipped: {REASON}"), None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Skip a test that imports `flux`, or creates one of our objects."""
    __tracebackhide__ = True
    token = IN_TEST.set(True)
    try:
        return (yield)
    except ModuleNotFoundError as error:
        if _lacks_our_bindings(item.config, error):
            skip()
        raise
    finally:
        IN_TEST.reset(token)


pytest_runtest_setup = pytest_runtest_call


def _lacks_our_bindings(config: pytest.Config, error: BaseException) -> bool:
    """Whether ``error`` is a failed ``import flux`` in a project that relies on us for the bindings."""
    if not isinstance(error, ModuleNotFoundError) or error.name != "flux":
        return False
    return bool(
        "pytest_flux.bindings" in sys.modules or config.getoption("flux_bindings") or config.getini("flux_bindings")
    )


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
