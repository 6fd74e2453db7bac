"""The sandbox that a test's markers, fixtures and options ask for, which ``pytest_flux.start()`` inherits."""

from __future__ import annotations

from typing import Any

import pytest

from pytest_flux.instance.setting_table.table import KEYWORDS
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session import current
from pytest_flux.plugin.settings import markers, paths, resolve_settings

NAMES = ("sandbox", "sandbox_copy")

_IS_INHERITED = pytest.StashKey[bool]()


def for_start(config: pytest.Config) -> dict[str, Any]:
    """The keywords for an instance that the current test or fixture starts; none outside tests."""
    item, request = current.current_item(config), current.current_request(config)
    if item is None:
        return {}
    if request is not None and request.scope != "function":
        # The instance outlives this test, so only the markers of the fixture's own class or module apply.
        return _with_options(config, of_markers(request.node))
    item.stash[_IS_INHERITED] = True
    for pooled in used_instances.held_by(item):
        # A call of the factory configures only its own instance.
        if pooled.keywords is None and pooled.instance.settings.sandbox:
            return {name: getattr(pooled.instance.settings, name) for name in NAMES}
    return _with_options(config, of_markers(item))


def is_inherited(item: pytest.Item) -> bool:
    """Whether a test has started an instance that follows the sandbox of its markers."""
    return _IS_INHERITED in item.stash


def of_markers(node: pytest.Item | pytest.Collector) -> dict[str, Any]:
    """The keywords about the sandbox in the markers of a node. Raises UsageError."""
    given = {**resolve_settings.marked(node), **markers.variant_of(node)}
    return {name: paths.of_keyword(KEYWORDS[name], given[name], node) for name in NAMES if name in given}


def _with_options(config: pytest.Config, marked: dict[str, Any]) -> dict[str, Any]:
    of_run = resolve_settings.of_run(config)
    return {name: getattr(of_run, name) for name in NAMES} | marked
