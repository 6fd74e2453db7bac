"""The present state of the run: the current test, the fixtures that are being set up, and the surroundings."""

from __future__ import annotations

import posix
from collections.abc import Callable

import pytest

from pytest_flux.plugin.session.essentials import state_of

_OF_EACH_TEST = ("PYTEST_CURRENT_TEST", "PYTEST_FLUX_STARTED_BY")
"""Variables that change for each test, and mean nothing to brokers."""


def activate(config: pytest.Config) -> None:
    """Load the rest of the plugin."""
    if not is_active(config):
        state_of(config).is_active = True
        config.pluginmanager.import_plugin("pytest_flux.plugin.late_hooks")


def is_active(config: pytest.Config) -> bool:
    """Whether the run has one of our settings or workers of pytest-xdist, or a test has requested an instance."""
    return state_of(config).is_active


def is_forked(config: pytest.Config) -> bool:
    """Whether this process was forked for a single test, for example by pytest-forked, and ends with the test."""
    return state_of(config).process != posix.getpid()


def next_item(item: pytest.Item) -> pytest.Item | None:
    """The successor of the current test, if it is known."""
    return state_of(item.config).next_item


def is_teardown(config: pytest.Config) -> bool:
    """Whether the fixtures of the current test are being torn down."""
    return state_of(config).is_teardown


def is_subtest(config: pytest.Config) -> bool:
    """Whether the report that is being made belongs to a subtest.

    Only the reports of subtests are made while the test function is running.
    """
    return state_of(config).is_called


def current_item(config: pytest.Config) -> pytest.Item | None:
    """The test that is running."""
    return state_of(config).item


def tear_down(request: pytest.FixtureRequest) -> None:
    """Tear down a fixture, and all fixtures that depend on it, so that pytest sets them up again.

    pytest does the same when the parameter of a fixture changes.
    """
    state_of(request.config).definitions[request].finish(request)  # type: ignore[arg-type]


def current_request(config: pytest.Config) -> pytest.FixtureRequest | None:
    """The innermost fixture that is being set up."""
    return next(reversed(state_of(config).requests), None)


def is_in_wide_fixture(config: pytest.Config) -> bool:
    """Whether a fixture that outlives the current test is being set up."""
    return any(request.scope != "function" for request in state_of(config).requests)


def add_finalizer(config: pytest.Config, finalizer: Callable[[], None]) -> None:
    """Call ``finalizer`` when the fixture that is being set up is torn down, or else when the current test is."""
    owner = current_request(config) or (None if is_teardown(config) else current_item(config))
    if owner is not None:
        owner.addfinalizer(finalizer)


def surroundings() -> tuple[dict[str, str], str]:
    """What an instance inherits from the process that starts it: the environment and the working directory."""
    from pytest_flux.system.unpatched import os

    environ = {name: value for name, value in os.environ.items() if name not in _OF_EACH_TEST}
    try:
        return environ, os.getcwd()
    except FileNotFoundError:
        return environ, ""
