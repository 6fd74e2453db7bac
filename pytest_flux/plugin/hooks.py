"""Hooks that a ``conftest.py`` or a plugin may implement. An implementation may leave out arguments."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings


@pytest.hookspec(firstresult=True)
def pytest_flux_settings(config: pytest.Config, settings: Settings, nodeid: str) -> Settings | None:
    """Called before an instance starts. Return modified settings (``dataclasses.replace``), or None.

    ``nodeid`` identifies the test, or the class, module or package for a fixture with a wider scope.

    Once pytest has loaded a conftest, its hooks apply to the tests of all directories, so select tests by ``nodeid``.
    """


@pytest.hookspec(firstresult=True)
def pytest_flux_engine(config: pytest.Config, broker: str) -> str | None:
    """Return the path of the broker for a custom ``broker=`` name, or None.

    Not called for ``auto``, ``system``, ``embedded`` or paths.
    """


@pytest.hookspec
def pytest_flux_instance_started(config: pytest.Config, instance: FluxInstance, nodeid: str) -> None:
    """Called after an instance has started, before any test uses it.

    With ``--flux-keep-alive``, it is called for each use of an instance, so it must be repeatable. If it raises an
    error on a used instance, it is called again on a new one.
    """


@pytest.hookspec
def pytest_flux_instance_failed(config: pytest.Config, settings: Settings, error: Exception, nodeid: str) -> None:
    """Called when an instance fails to start. The error includes the logs."""


@pytest.hookspec
def pytest_flux_instance_stopped(
    config: pytest.Config, instance: FluxInstance, error: Exception | None, nodeid: str
) -> None:
    """Called after an instance has stopped. ``error`` is None unless it exited with an error."""
