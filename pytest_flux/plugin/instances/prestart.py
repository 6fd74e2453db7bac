"""While a test runs, start the instances that the next tests will need.

This only saves time, so it must not affect the running test. A later test whose settings cause an error or a skip
gets no instance in advance. It meets the same problem in its own setup, unless it is skipped before that.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from pytest_flux.instance.settings import Settings
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.instances.broker_choice import settle
from pytest_flux.plugin.instances.sharing.idleness import names_paths
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options, resolve_settings

# Instances of these scopes are started in advance, if one of the next _AHEAD tests needs them.
_WIDE: dict[str, type[pytest.Collector]] = {"module": pytest.Module, "session": pytest.Session}
_AHEAD = 50
_PROBLEMS = (Exception, SystemExit, pytest.fail.Exception, pytest.skip.Exception)


@pytest.hookimpl(tryfirst=True)
def pytest_flux_before_call(item: pytest.Item) -> None:
    """Start the instances, unless they would inherit this test's changes to the environment or working directory."""
    config, state = item.config, state_of(item.config)
    pool = run.pool_if_any(config)
    if pool is None or run.uses_external_instances(config) or current.is_forked(config) or state.is_repeated:
        return
    if current.surroundings() != state.surroundings:
        return
    count, scope = options.value_of(config, "prestart"), options.value_of(config, "scope")
    with suppress(Exception):
        if scope in _WIDE:
            pool.start_next(lambda: _wide_ahead(item, _WIDE[scope]))
        elif scope == "function" and count:
            wanted = [settings for each in _upcoming(item, 2 * count) for settings in _settings_ahead(each)]
            pool.starter.prestart(wanted[:count])


def _upcoming(item: pytest.Item, count: int) -> list[pytest.Item]:
    """The next tests, at most ``count``. A worker of pytest-xdist knows only one of them."""
    nextitem = state_of(item.config).next_item
    if nextitem is None or hasattr(item.config, "workerinput"):
        return [nextitem] if nextitem is not None else []
    after = item.session.items.index(item) + 1
    return item.session.items[after : after + count]


def _wide_ahead(item: pytest.Item, kind: type[pytest.Collector]) -> Iterator[tuple[Settings, Any]]:
    """The settings of each instance that the next tests will share, and the collection node with which it ends."""
    for each in _upcoming(item, _AHEAD):
        yield from ((settings, each.getparent(kind)) for settings in _settings_ahead(each))


def _settings_ahead(item: pytest.Item) -> list[Settings]:
    """The settings of the instance that a test will need; none if they are not known yet."""
    if resolve_settings.FIXTURE not in getattr(item, "fixturenames", ()):
        return []
    try:
        needs = resolve_settings.of_item(item)
        if needs is None:
            return []
        settings = settle(needs.settings, item.nodeid, item.config, item=item)
    except _PROBLEMS:
        return []
    return [] if names_paths(settings) else [settings]
