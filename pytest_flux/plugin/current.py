"""The present state of the run: the current test, the fixtures that are being set up, and the surroundings."""

from __future__ import annotations

import contextlib
import posix
from collections.abc import Callable, Iterator
from typing import Any
from weakref import WeakKeyDictionary

import pytest

import pytest_flux.system
from pytest_flux.system import notices

_ITEM: pytest.StashKey[pytest.Item | None] = pytest.StashKey()
_NEXT: pytest.StashKey[pytest.Item | None] = pytest.StashKey()
_IS_ACTIVE: pytest.StashKey[bool] = pytest.StashKey()
_IS_ENDING: pytest.StashKey[bool] = pytest.StashKey()
_IS_CALLED: pytest.StashKey[bool] = pytest.StashKey()
_PROCESS: pytest.StashKey[int] = pytest.StashKey()
_DEFINITIONS: pytest.StashKey[WeakKeyDictionary[pytest.FixtureRequest, pytest.FixtureDef[Any]]] = pytest.StashKey()
_REQUESTS: pytest.StashKey[list[pytest.FixtureRequest]] = pytest.StashKey()
_NOTICES: pytest.StashKey[dict[tuple[str, str], None]] = pytest.StashKey()

_configs: list[pytest.Config] = []
"""The sessions in this process. pytester runs one inside another."""


def begin_session(config: pytest.Config) -> None:
    """Record the process that runs the session, and receive notices until the session ends."""
    # Tests patch os, not posix. Using unpatched.os would make every run build the copies.
    config.stash[_PROCESS] = posix.getpid()
    received = config.stash[_NOTICES] = {}

    def listener(section: str, text: str) -> None:
        received[section, text] = None

    notices.listeners.append(listener)
    config.add_cleanup(lambda: notices.listeners.remove(listener))
    _configs.append(config)
    config.add_cleanup(lambda: _configs.remove(config))


def innermost_config() -> pytest.Config | None:
    """The configuration of the running session, for hooks that do not receive it."""
    return _configs[-1] if _configs else None


def take_notices(config: pytest.Config) -> list[tuple[str, str]]:
    """The section and text of each notice since the last call."""
    for source in notices.sources:
        source()
    received = config.stash[_NOTICES]
    taken = list(received)
    for notice in taken:
        del received[notice]
    return taken


def activate(config: pytest.Config) -> None:
    """Load the rest of the plugin."""
    if not is_active(config):
        config.stash[_IS_ACTIVE] = True
        config.pluginmanager.import_plugin("pytest_flux.plugin.late_hooks")


def is_active(config: pytest.Config) -> bool:
    """Whether the run has one of our settings or workers of pytest-xdist, or a test has requested an instance."""
    return config.stash.get(_IS_ACTIVE, False)


def may_use_flux(config: pytest.Config) -> bool:
    """Whether the plugin is active, or a test has imported a part of our package that the plugin does not load."""
    # A package keeps its attributes even if a test removes the modules from sys.modules.
    return is_active(config) or "protocol" in vars(pytest_flux) or "unpatched" in vars(pytest_flux.system)


def is_forked(config: pytest.Config) -> bool:
    """Whether this process was forked for a single test, for example by pytest-forked, and ends with the test."""
    return config.stash[_PROCESS] != posix.getpid()


def set_item(config: pytest.Config, item: pytest.Item | None) -> None:
    """Record the test that is running; None between tests."""
    config.stash[_ITEM] = item
    config.stash[_IS_ENDING] = False


def set_next_item(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Record the successor of a test."""
    item.stash[_NEXT] = nextitem


def next_item(item: pytest.Item) -> pytest.Item | None:
    """The successor of a test, if it is known."""
    return item.stash[_NEXT]


def begin_teardown(config: pytest.Config) -> None:
    """Record that the fixtures of the test are being torn down from now on."""
    config.stash[_IS_ENDING] = True


def is_teardown(config: pytest.Config) -> bool:
    """Whether the fixtures of the current test are being torn down."""
    return config.stash.get(_IS_ENDING, False)


@contextlib.contextmanager
def calling(config: pytest.Config) -> Iterator[None]:
    """Record, for the duration of a with statement, that the test function is running."""
    config.stash[_IS_CALLED] = True
    try:
        yield
    finally:
        config.stash[_IS_CALLED] = False


def is_subtest(config: pytest.Config) -> bool:
    """Whether the report that is being made belongs to a subtest.

    Only the reports of subtests are made while the test function is running.
    """
    return config.stash.get(_IS_CALLED, False)


def current_item(config: pytest.Config) -> pytest.Item | None:
    """The test that is running."""
    return config.stash.get(_ITEM, None)


@contextlib.contextmanager
def setting_up(request: pytest.FixtureRequest, definition: pytest.FixtureDef[Any]) -> Iterator[None]:
    """Record, for the duration of a with statement, that a fixture is being set up."""
    request.config.stash.setdefault(_DEFINITIONS, WeakKeyDictionary())[request] = definition
    requests = request.config.stash.setdefault(_REQUESTS, [])
    requests.append(request)
    try:
        yield
    finally:
        requests.remove(request)


def tear_down(request: pytest.FixtureRequest) -> None:
    """Tear down a fixture, and all fixtures that depend on it, so that pytest sets them up again.

    pytest does the same when the parameter of a fixture changes.
    """
    request.config.stash[_DEFINITIONS][request].finish(request)  # type: ignore[arg-type]


def current_request(config: pytest.Config) -> pytest.FixtureRequest | None:
    """The innermost fixture that is being set up."""
    return next(reversed(config.stash.get(_REQUESTS, [])), None)


def add_finalizer(config: pytest.Config, finalizer: Callable[[], None]) -> None:
    """Call ``finalizer`` when the fixture that is being set up is torn down, or else when the current test is."""
    owner = current_request(config) or (None if is_teardown(config) else current_item(config))
    if owner is not None:
        owner.addfinalizer(finalizer)


def surroundings() -> tuple[dict[str, str], str]:
    """What an instance inherits from the process that starts it: the environment and the working directory."""
    from pytest_flux.system.unpatched import os

    # Leave out PYTEST_CURRENT_TEST, which pytest changes for each test.
    environ = {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"}
    try:
        return environ, os.getcwd()
    except FileNotFoundError:
        return environ, ""
