"""The present state of the run: the current test, the fixtures that are being set up, and the surroundings."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from pytest_flux.environment.environ_changes import IMPLICIT, outside_blocks
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system import current_process
from pytest_flux.system.unpatched import _thread, os

_OF_EACH_TEST = ("PYTEST_CURRENT_TEST", IMPLICIT, "PYTEST_FLUX_STARTED_BY", "PYTEST_FLUX_STAND_INS_OF")
"""Variables that change for each test, and mean nothing to brokers."""


def is_forked(config: pytest.Config) -> bool:
    """Whether this process was forked for a single test, for example by pytest-forked, and ends with the test."""
    return state_of(config).process != os.getpid()


def is_teardown(config: pytest.Config) -> bool:
    """Whether the fixtures of the current test are being torn down."""
    return state_of(config).is_teardown


def is_thread_of_test(config: pytest.Config) -> bool:
    """Whether this is the thread in which pytest runs the current test."""
    return state_of(config).thread == _thread.get_native_id()


def has_function_fixtures(config: pytest.Config) -> bool:
    """Whether a function fixture of the current test is still set up. Wider ones are torn down after those."""
    state = state_of(config)
    definitions = [
        definition for request, definition in list(state.definitions.items()) if request.scope == "function"
    ]
    return state.item is not None and any(pytest_private.is_set_up(state.item, each) for each in definitions)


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
    pytest_private.finish_fixture(state_of(request.config).definitions[request], request)


def current_request(config: pytest.Config) -> pytest.FixtureRequest | None:
    """The innermost fixture that is being set up."""
    return next(reversed(state_of(config).requests), None)


def is_in_wide_fixture(config: pytest.Config) -> bool:
    """Whether a fixture that outlives the current test is being set up."""
    return any(request.scope != "function" for request in state_of(config).requests)


def is_before_verdict(config: pytest.Config) -> bool:
    """Whether the code that is running counts for the test's call: it is neither a wide fixture nor a teardown."""
    return not (is_in_wide_fixture(config) or is_teardown(config))


def could_fail_test(error: BaseException | None) -> bool:
    """Whether an exception fails the test unless it is caught, unlike a skip or Ctrl-C."""
    return isinstance(error, (Exception, pytest.fail.Exception))


def add_finalizer(config: pytest.Config, finalizer: Callable[[], None]) -> None:
    """Call ``finalizer`` when the fixture that is being set up is torn down, or else when the current test is."""
    owner = current_request(config) or (None if is_teardown(config) else current_item(config))
    if owner is not None:
        owner.addfinalizer(finalizer)


def surroundings() -> tuple[dict[str, str], current_process.Surroundings]:
    """What an instance inherits from the process that starts it: environment, directory, umask, limits and CPUs."""
    environ = {name: value for name, value in outside_blocks().items() if name not in _OF_EACH_TEST}
    return environ, current_process.surroundings()
